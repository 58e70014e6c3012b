//! A slow client on each port, which takes locks, counts in a key and pushes messages, and
//! remembers what was acknowledged.

use super::Result;
use super::ports::Ports;
use crate::cluster::resp::Reply;
use crate::crowds::Figure;
use client::Client;
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread::Scope;
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(20);
/// The name of each port, and the key in which it counts.
const PORTS: [(&str, &str); 3] =
    [("wire", "stock/wire"), ("HTTP", "stock/http"), ("Redis", "redis0/count")];

pub(super) struct Witnesses<'a> {
    ports: &'a Ports,
    client: Client,
    /// For each port, the rounds that began, the increments that were acknowledged, and the rounds
    /// without an error.
    counts: [[AtomicU64; 3]; 3],
    /// The payloads that were acknowledged, and those that were received.
    messages: [Mutex<BTreeSet<Vec<u8>>>; 2],
}

impl<'a> Witnesses<'a> {
    pub fn new(ports: &'a Ports) -> Result<Witnesses<'a>> {
        let (counts, messages) = Default::default();
        Ok(Witnesses { ports, client: ports.client(Duration::from_secs(60))?, counts, messages })
    }

    pub fn spawn<'s>(&'s self, scope: &'s Scope<'s, '_>, is_over: &'s AtomicBool) {
        let rounds = [Self::by_wire, Self::by_http, Self::by_redis];
        for (round, [begun, counted, whole]) in rounds.into_iter().zip(&self.counts) {
            scope.spawn(move || {
                while !is_over.load(Relaxed) {
                    whole.fetch_add(
                        round(self, begun.fetch_add(1, Relaxed), counted).is_ok().into(),
                        Relaxed,
                    );
                    std::thread::sleep(PAUSE);
                }
            });
        }
    }

    fn note(&self, set: usize, payload: &[u8]) {
        self.messages[set].lock().expect("no thread panics").insert(payload.into());
    }

    fn by_wire(&self, round: u64, counted: &AtomicU64) -> Result<()> {
        self.client.cache().increment(PORTS[0].1, 1, None).wait()?;
        counted.fetch_add(1, Relaxed);
        self.consume(Duration::ZERO)?;
        let payload = format!("wire {round}");
        self.client.queue("witness").push(payload.clone()).wait()?;
        self.note(0, payload.as_bytes());
        Ok(self.client.lock("wire").acquire().wait()?.release().wait()?)
    }

    fn consume(&self, wait: Duration) -> Result<()> {
        while let Some(message) =
            self.client.queue("witness").pop(Duration::from_secs(2), wait).wait()?
        {
            self.note(1, &message.payload);
            message.ack().wait()?;
        }
        Ok(())
    }

    fn by_http(&self, round: u64, counted: &AtomicU64) -> Result<()> {
        let mut http = self.ports.http()?;
        let mut post = |path: &str, body: &str| -> Result<_> {
            let answer = http.ask(&format!("POST /v1/{path}"), body.as_bytes())?;
            if answer.status < 300 { Ok(answer) } else { Err("refused".into()) }
        };
        post(&format!("cache/{}/increment", PORTS[1].1), "")?;
        counted.fetch_add(1, Relaxed);
        let payload = format!("http {round}");
        post("queues/witness/push", &payload)?;
        self.note(0, payload.as_bytes());
        let token = post("locks/http?ttl=2s", "")?.text("/token");
        post(&format!("locks/http/release?token={token}"), "").map(drop)
    }

    fn by_redis(&self, _: u64, counted: &AtomicU64) -> Result<()> {
        let unlock = "return redis.call('DEL', KEYS[1])";
        let commands: [&[&str]; 3] = [
            &["INCR", "count"],
            &["SET", "lock", "me", "NX", "PX", "2000"],
            &["EVAL", unlock, "1", "lock"],
        ];
        let replies = self.ports.redis()?.pipeline(&commands)?;
        counted.fetch_add(matches!(replies[0], Reply::Integer(_)).into(), Relaxed);
        if replies[2] == Reply::Integer(1) { Ok(()) } else { Err("refused".into()) }
    }

    /// Compares the cluster's data with what was acknowledged.
    pub fn figures(&self) -> Result<Vec<Figure>> {
        let mut figures = Vec::new();
        for ((port, key), counts) in PORTS.into_iter().zip(&self.counts) {
            let [begun, counted, whole] = counts.each_ref().map(|it| it.load(Relaxed) as f64);
            let entry = self.client.cache().get(key).wait()?.ok_or(format!("{key} is lost"))?;
            let stored: f64 = std::str::from_utf8(&entry.value)?.parse()?;
            figures.push(Figure::at_least(
                &format!("{port}: of {begun} rounds, without a refusal"),
                whole,
                begun / 4.0,
            ));
            figures.push(Figure::at_most(
                "  increments lost or repeated",
                (stored - stored.clamp(counted, begun)).abs(),
                0.0,
            ));
        }
        self.consume(Duration::from_secs(3))?;
        let [pushed, received] =
            self.messages.each_ref().map(|it| it.lock().expect("no thread panics"));
        let lost = pushed.difference(&received).count() as f64;
        figures.push(Figure::at_most(
            &format!("of {} acknowledged messages, lost", pushed.len()),
            lost,
            0.0,
        ));
        Ok(figures)
    }
}
