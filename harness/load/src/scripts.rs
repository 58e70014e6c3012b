//! A closed loop of the scripts that lock libraries and rate limiters send to Redis.

use hdrhistogram::Histogram;
use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};
use wire::random::Random;

/// The number of a rate limiter's keys.
const USERS: u64 = 10_000;
const TIMEOUT: Duration = Duration::from_secs(10);

/// The work that each task repeats.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Work {
    /// Takes a lock of its own, and releases it with a script.
    Lock,
    /// Counts a call of a random user with a script.
    Limit,
}

impl Work {
    /// The source of the script.
    pub fn script(self) -> &'static str {
        match self {
            Work::Lock => {
                "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end"
            }
            Work::Limit => {
                "local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('expire', KEYS[1], ARGV[1]) end return n"
            }
        }
    }
}

/// A load of tasks, each of which awaits one command at a time.
#[derive(Clone, Copy, Debug)]
pub struct Load<'a> {
    /// The tasks' work.
    pub work: Work,
    /// The digest of its script, which the server has loaded.
    pub digest: &'a str,
    /// The number of tasks.
    pub tasks: u32,
    /// The number of connections that the tasks share.
    pub connections: u32,
    /// The time for which tasks start new work.
    pub length: Duration,
}

/// The result of a load.
#[derive(Clone, Copy, Debug)]
pub struct Measured {
    /// The number of times that the work was done, and its rate per second.
    pub done: (u64, f64),
    /// The median and the 99th percentile of its duration, in milliseconds.
    pub millis: [f64; 2],
}

/// A task whose command is unanswered.
struct Task {
    id: u32,
    /// The lock's token, or the user.
    number: u64,
    is_scripted: bool,
    begun: Instant,
}

impl Load<'_> {
    /// Runs the load on one thread, which serves the connections in turn. Any unexpected reply
    /// fails it.
    pub fn run(self, address: SocketAddr) -> io::Result<Measured> {
        let mut links = Vec::new();
        for _ in 0..self.connections {
            let socket = TcpStream::connect_timeout(&address, TIMEOUT)?;
            socket.set_nodelay(true)?;
            socket.set_read_timeout(Some(TIMEOUT))?;
            links.push((BufReader::new(socket), VecDeque::new()));
        }
        let (begun, mut random, mut out, mut line) =
            (Instant::now(), Random::new(1), Vec::new(), Vec::new());
        let mut micros = Histogram::<u64>::new(3).expect("the precision is valid");
        let mut start = |id, begun| Task {
            id,
            number: random.below(USERS),
            is_scripted: self.work == Work::Limit,
            begun,
        };
        for (id, at) in (0..self.tasks).zip((0..links.len()).cycle()) {
            let task = start(id, begun);
            self.encode(&task, &mut out)?;
            links[at].0.get_mut().write_all(&std::mem::take(&mut out))?;
            links[at].1.push_back(task);
        }
        while links.iter().any(|(_, tasks)| !tasks.is_empty()) {
            for (input, tasks) in &mut links {
                while let Some(task) = tasks.pop_front() {
                    line.clear();
                    input.read_until(b'\n', &mut line)?;
                    self.check(&task, &line)?;
                    let now = Instant::now();
                    if task.is_scripted {
                        micros += (now - task.begun).as_micros() as u64;
                    }
                    if !task.is_scripted || now - begun < self.length {
                        let next = if task.is_scripted {
                            start(task.id, now)
                        } else {
                            Task { is_scripted: true, ..task }
                        };
                        self.encode(&next, &mut out)?;
                        tasks.push_back(next);
                    }
                    if input.buffer().is_empty() {
                        break;
                    }
                }
                input.get_mut().write_all(&out)?;
                out.clear();
            }
        }
        let done = (micros.len(), micros.len() as f64 / begun.elapsed().as_secs_f64());
        Ok(Measured {
            done,
            millis: [0.5, 0.99].map(|it| micros.value_at_quantile(it) as f64 / 1e3),
        })
    }

    fn encode(
        self,
        &Task { id, number, is_scripted, .. }: &Task,
        out: &mut Vec<u8>,
    ) -> io::Result<()> {
        if is_scripted {
            write!(out, "*5\r\n$7\r\nEVALSHA\r\n$40\r\n{}\r\n$1\r\n1\r\n", self.digest)?;
        }
        match (self.work, is_scripted) {
            (Work::Limit, _) => write!(out, "$11\r\nlimit:{number:05}\r\n$2\r\n60\r\n"),
            (Work::Lock, true) => {
                write!(out, "$10\r\nlock:{id:05}\r\n$20\r\ntoken-of-owner:{number:05}\r\n")
            }
            (Work::Lock, false) => write!(
                out,
                "*6\r\n$3\r\nSET\r\n$10\r\nlock:{id:05}\r\n$20\r\ntoken-of-owner:{number:05}\r\n$2\r\nNX\r\n$2\r\nPX\r\n$5\r\n30000\r\n"
            ),
        }
    }

    fn check(self, task: &Task, reply: &[u8]) -> io::Result<()> {
        match (self.work, task.is_scripted, reply) {
            (Work::Lock, false, b"+OK\r\n")
            | (Work::Lock, true, b":1\r\n")
            | (Work::Limit, _, [b':', b'1'..=b'9', ..]) => Ok(()),
            _ => Err(io::Error::other(format!(
                "unexpected reply {:?}",
                String::from_utf8_lossy(reply)
            ))),
        }
    }
}
