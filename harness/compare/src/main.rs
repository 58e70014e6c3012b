//! `tercet-compare` measures Tercet beside etcd, ZooKeeper, Valkey, NATS and RabbitMQ. `README.md`
//! describes the method.
//!
//! [`run`] starts each of the [`systems`] in a [`process`] group, applies the same [`load`] to each
//! in turn, and passes the samples to the [`report`].

mod limits;
mod load;
mod options;
mod plan;
mod process;
mod report;
mod run;
mod systems;

use anyhow::{Context, Result, bail};
use clap::Parser;
use options::Options;
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};

fn main() -> ExitCode {
    if std::env::args_os().nth(1).is_some_and(|argument| argument == process::WATCHDOG) {
        return process::watchdog();
    }
    match compare(&Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("tercet-compare: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn compare(options: &Options) -> Result<()> {
    let out = &options.out;
    std::fs::create_dir_all(out).with_context(|| format!("cannot create {}", out.display()))?;
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(options.threads.into()).enable_all().build()?;
    let report = runtime.block_on(async {
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let mut hangup = signal(SignalKind::hangup())?;
        // If a signal arrives first, `select!` drops the run's future, which stops the servers and
        // removes their data.
        tokio::select! {
            report = run::run(options) => report,
            _ = interrupt.recv() => bail!("interrupted by SIGINT"),
            _ = terminate.recv() => bail!("interrupted by SIGTERM"),
            _ = hangup.recv() => bail!("interrupted by SIGHUP"),
        }
    });
    runtime.shutdown_background();
    let report = report?;
    println!("\n{}", report.text());
    report.write(out)?;
    println!("Wrote compare.txt, compare.md, compare.json and compare.svg to {}", out.display());
    if !report.errors.is_empty() {
        bail!("the run had errors, which the report lists");
    }
    Ok(())
}
