//! A running system under test, and the code that takes a benchmark sample from it.

use crate::limits::{CLIENTS_MAX, RAMP_UP, WAIT_MAX};
use crate::load::{self, Ledger, Outcome, Sessions};
use crate::options::Options;
use crate::plan::{Case, Operation, System};
use crate::process::{Group, cpu_time, resident_bytes};
use crate::report::Measurement;
use crate::systems::{self, Cluster, Connection, Product};
use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// A system under test.
pub struct Subject {
    cluster: Box<dyn Cluster>,
    group: Group,
    pids: Vec<u32>,
    ledger: Arc<Ledger>,
    connections_max: usize,
}

/// The CPU time that has been used up to an instant.
struct CpuReading {
    at: Instant,
    servers: Duration,
    clients: Duration,
    idle_systems: Duration,
}

impl Subject {
    /// Starts the servers, and creates the keys if the system stores keys.
    pub async fn start(system: System, options: &Options) -> Result<Subject> {
        let dir = format!("compare-{}-{system:?}", std::process::id()).to_lowercase();
        let mut group = Group::new(&options.data_dir.join(dir), options.limits())?;
        let cluster = systems::start(system, &mut group, &options.tercetd).await?;
        group.check_loopback()?;
        let (pids, ledger) = (group.pids(), Arc::new(Ledger::new()));
        let connections_max = options.connections.into();
        let subject = Subject { cluster, group, pids, ledger, connections_max };
        if system.operations().contains(&Operation::Put) {
            let case = Case { system, operation: Operation::Put, clients: CLIENTS_MAX };
            let fill = async |sessions| load::fill(sessions, &subject.ledger).await;
            subject.with_sessions(case, WAIT_MAX, fill).await?;
        }
        Ok(subject)
    }

    pub fn product(&self) -> Product {
        self.cluster.product()
    }

    pub fn pids(&self) -> &[u32] {
        &self.pids
    }

    /// Takes one sample. `idle` lists the processes of the other systems.
    pub async fn sample(
        &mut self,
        case: Case,
        length: Duration,
        idle: &[u32],
    ) -> Result<Measurement> {
        let apply = async |sessions| self.apply(sessions, case.operation, length, idle).await;
        // Allow ten extra sample lengths, because draining a queue can take several times as long
        // as filling it.
        let result = self.with_sessions(case, WAIT_MAX + length * 10, apply).await;
        self.group.check_running()?;
        let (outcome, [before, after]) = result?;
        let Outcome { latencies, elapsed, errors, first_error } = outcome;
        let first = first_error.as_deref().unwrap_or("none");
        ensure!(!latencies.is_empty(), "no operation succeeded. The first error: {first}");
        let operations = latencies.len();
        let ms_per_1000 = |cpu: Duration| cpu.as_secs_f64() * 1e6 / operations as f64;
        let idle_cpu = after.idle_systems.saturating_sub(before.idle_systems);
        Ok(Measurement {
            operations,
            per_second: operations as f64 / elapsed.as_secs_f64(),
            p50_ms: latencies.value_at_quantile(0.5) as f64 / 1e6,
            p99_ms: latencies.value_at_quantile(0.99) as f64 / 1e6,
            server_cpu_ms_per_1000: ms_per_1000(after.servers.saturating_sub(before.servers)),
            client_cpu_ms_per_1000: ms_per_1000(after.clients.saturating_sub(before.clients)),
            idle_systems_cpus: idle_cpu.div_duration_f64(after.at - before.at),
            resident_bytes: resident_bytes(&self.pids),
            errors,
            first_error,
        })
    }

    /// Applies the load, and reads the CPU times before and after its measured part.
    async fn apply(
        &self,
        sessions: Sessions,
        operation: Operation,
        length: Duration,
        idle: &[u32],
    ) -> Result<(Outcome, [CpuReading; 2])> {
        let read_cpu = || CpuReading {
            at: Instant::now(),
            servers: cpu_time(&self.pids),
            clients: cpu_time(&[std::process::id()]),
            idle_systems: cpu_time(idle),
        };
        if operation.consumes() {
            let before = read_cpu();
            let outcome = load::drain(sessions, &self.ledger, operation.copies()).await?;
            return Ok((outcome, [before, read_cpu()]));
        }
        let start = Instant::now() + RAMP_UP;
        let window: load::Window = start..start + length;
        let read_cpu_at = async |instant| {
            sleep_until(instant).await;
            read_cpu()
        };
        let (outcome, before, after) = tokio::join!(
            load::timed(sessions, &self.ledger, operation, &window),
            read_cpu_at(window.start),
            read_cpu_at(window.end),
        );
        Ok((outcome?, [before, after]))
    }

    /// Connects to the current leader, runs `work` with a session for each client, and disconnects.
    async fn with_sessions<T>(
        &self,
        case: Case,
        limit: Duration,
        work: impl AsyncFnOnce(Sessions) -> Result<T>,
    ) -> Result<T> {
        let all = async {
            let mut connections: Vec<Box<dyn Connection>> = Vec::new();
            for _ in 0..case.clients.min(self.connections_max) {
                connections.push(self.cluster.connect().await?);
            }
            let clients = (0..case.clients).zip(connections.iter().cycle());
            let sessions = clients.map(|(client, it)| it.session(client, case.operation));
            let result = work(try_join_all(sessions).await?).await?;
            try_join_all(connections.iter().map(|connection| connection.close())).await?;
            Ok(result)
        };
        timeout(limit, all).await.with_context(|| format!("not finished after {limit:.0?}"))?
    }
}
