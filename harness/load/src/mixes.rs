//! Closed loops of Redis commands, which are generated from a list of forms.
//!
//! A form has commands that are separated by `|`. These words in it are replaced:
//!
//! | word | replacement |
//! |---|---|
//! | `S`, `N`, `F`, `A` | a random key for strings, counters, fractions, or appended values |
//! | `H`, `U`, `Z`, `L`, `X` | a random key for hashes, sets, sorted sets, lists, or streams |
//! | `M` | a random number, as a field, member or score |
//! | `SITE` | one counter that all clients share |
//! | `V` | a value |
//! | `#N` | the digest of script N |
//! | `*N` | N times the rest of the command |

use crate::scripts::Measured;
use hdrhistogram::Histogram;
use std::fmt;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};
use wire::random::Random;

const TIMEOUT: Duration = Duration::from_secs(20);
/// The number of different pipelines that a client repeats, unless they would exceed the size.
const PIPELINES: usize = 64;
const PIPELINES_BYTES_MAX: usize = 1 << 20;
/// The bound on the size of a generated mix's values together, and of those in one round of all
/// clients' pipelines, in bytes.
const DATA_BYTES_MAX: usize = 4 << 20;
/// The number of different members, which exceeds what a packed collection has.
const MEMBERS: u64 = 200;

/// The start of the keys of a measured load.
const PREFIX: &str = "mix";
const SCRIPTS: [&str; 4] = [
    "for _, key in ipairs(KEYS) do if redis.call('incr', key) == 1 then redis.call('expire', key, 600) end end return 1",
    "local n = (redis.call('get', KEYS[1]) or 0) + 1 redis.call('set', KEYS[1], n) return n",
    "local n = 0 for _, key in ipairs(ARGV) do n = n + redis.call('strlen', key) end return n",
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0",
];
const SHARED_KEY: &str = "EVALSHA #0 2 N SITE";
const TRANSACTION: &str = "MULTI|INCR N|GET S|SET S V|EXEC";
/// The forms of generated mixes. None gets an error, or a reply that depends on the time.
const FORMS: [&str; 41] = [
    "GET S",
    "SET S V",
    "SET S V NX",
    "SET S V EX 1000",
    "SET S V XX GET KEEPTTL",
    "GETSET S V",
    "GETDEL S",
    "GETEX S EX 1000",
    "DEL S S",
    "EXISTS S S",
    "STRLEN S|TYPE S",
    "GETRANGE S 1 9",
    "SETRANGE S 2 x",
    "APPEND A V|GETDEL A",
    "MGET *10 S",
    "MSET *10 S V",
    "MSETNX S V S V",
    "EXPIRE S 1000|PERSIST S",
    "INCR N",
    "INCRBYFLOAT F 0.5",
    "PING",
    TRANSACTION,
    "MULTI|SET renamed V|RENAME renamed S|EXEC",
    "WATCH S|GET S|MULTI|SET S V|EXEC",
    SHARED_KEY,
    "EVALSHA #1 1 N",
    "EVALSHA #2 0 S S S",
    "SET S V NX PX 300000|EVALSHA #3 1 S V",
    "HSET H M M|HGET H M",
    "HINCRBY H M 1|HMGET H M M|HLEN H",
    "HSETNX H M M|HDEL H M",
    "SADD U *10 M|SISMEMBER U M",
    "SADD U M|SREM U M|SCARD U",
    "ZADD Z *10 M M|ZRANGE Z 0 9 WITHSCORES",
    "ZINCRBY Z 1 M|ZRANK Z M|ZCOUNT Z M +inf",
    "ZADD Z M M|ZPOPMIN Z",
    "LPUSH L V|RPOP L",
    "RPUSH L M|LTRIM L -200 -1|LRANGE L 0 9",
    "MULTI|LPUSH L M|BRPOP L 1|EXEC",
    "XADD X MAXLEN 200 1-* field M|XREVRANGE X + - COUNT 2",
    "PUBLISH SITE V",
];

/// A load in which each client sends a pipeline, and waits for all of its replies.
#[derive(Clone, Debug)]
pub struct Mix {
    forms: Vec<&'static str>,
    clients: usize,
    /// The number of forms in a pipeline.
    depth: usize,
    /// The number of keys of each kind.
    keys: u64,
    value_bytes: usize,
}

/// Encoded commands, and their number.
struct Pipeline(Vec<u8>, usize);

/// The words that replace those of a form.
struct Words<'a> {
    mix: &'a Mix,
    prefix: &'a str,
    digests: Vec<String>,
    random: Random,
}

impl Mix {
    /// Pipelines of reads, writes and transactions.
    pub fn pipelined(value_bytes: usize) -> Mix {
        let forms = vec!["GET S", "GET S", "SET S V", "SET S V", TRANSACTION];
        Mix { forms, clients: 16, depth: 32, keys: 10_000, value_bytes }
    }

    /// Scripts that count a call for its user, and for the whole site.
    pub fn shared_key() -> Mix {
        Mix { forms: vec![SHARED_KEY], clients: 128, depth: 1, keys: 10_000, value_bytes: 1 }
    }

    /// `MSET`s of 1,000 keys.
    pub fn bulk() -> Mix {
        Mix { forms: vec!["MSET *1000 S V"], clients: 12, depth: 1, keys: 10_000, value_bytes: 16 }
    }

    /// A random choice of commands, sizes and contention.
    pub fn generated(seed: u64) -> Mix {
        let mut random = Random::new(seed);
        let count = random.usize(1..=5);
        let forms = (0..count).map(|_| FORMS[random.usize(..FORMS.len())]).collect();

        let clients = [1, 8, 64][random.usize(..3)];
        let depth = [1, 1, 16][random.usize(..3)];
        let value_bytes = [8, 128, 4 << 10, 64 << 10][random.usize(..4)];
        let value_bytes = value_bytes.min(DATA_BYTES_MAX / (clients * depth));
        let keys = [1, 16, 10_000][random.usize(..3)].min(DATA_BYTES_MAX / value_bytes) as u64;
        Mix { forms, clients, depth, keys, value_bytes }
    }

    /// Sends the pipelines of one client, and returns the replies. Its keys begin with `prefix`.
    pub fn replies(&self, address: SocketAddr, prefix: &str) -> io::Result<Vec<u8>> {
        let mut link = connect(address)?;
        let pipelines = Words::new(self, prefix, &mut link)?.pipelines();

        let mut replies = Vec::new();
        for Pipeline(bytes, commands) in &pipelines {
            link.get_mut().write_all(bytes)?;
            (0..*commands).try_for_each(|_| read_reply(&mut link, &mut replies))?;
        }
        Ok(replies)
    }

    /// Stores all string keys of the load, so that its reads find values of its size.
    pub fn fill(&self, address: SocketAddr) -> io::Result<()> {
        let mut link = connect(address)?;
        let mut bytes = Vec::new();
        for number in 0..self.keys {
            let key = format!("{PREFIX}:S:{number}");
            encode(&["SET".into(), key, "a".repeat(self.value_bytes)], &mut bytes);
        }

        link.get_mut().write_all(&bytes)?;
        (0..self.keys).try_for_each(|_| read_reply(&mut link, &mut Vec::new()))
    }

    /// Runs the load on one thread, which serves the clients in turn, and counts the forms. Any
    /// error reply fails it.
    pub fn run(&self, address: SocketAddr, length: Duration) -> io::Result<Measured> {
        let mut words = Words::new(self, PREFIX, &mut connect(address)?)?;
        let mut clients = Vec::new();
        for _ in 0..self.clients {
            clients.push((connect(address)?, words.pipelines(), None::<(usize, Instant)>));
        }

        let began = Instant::now();
        let mut micros = Histogram::<u64>::new(3).expect("the precision is valid");
        let mut reply = Vec::new();
        for round in 0.. {
            let is_last = round > 0 && began.elapsed() >= length;
            for (link, pipelines, sent) in &mut clients {
                if let Some((commands, sent_at)) = sent.take() {
                    reply.clear();
                    (0..commands).try_for_each(|_| read_reply(link, &mut reply))?;
                    micros += sent_at.elapsed().as_micros() as u64;
                }
                if !is_last {
                    let Pipeline(bytes, commands) = &pipelines[round % pipelines.len()];
                    *sent = Some((*commands, Instant::now()));
                    link.get_mut().write_all(bytes)?;
                }
            }
            if is_last {
                break;
            }
        }

        let count = micros.len() * self.depth as u64;
        let millis = [0.5, 0.99].map(|it| micros.value_at_quantile(it) as f64 / 1e3);
        Ok(Measured { done: (count, count as f64 / began.elapsed().as_secs_f64()), millis })
    }
}

impl fmt::Display for Mix {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Mix { forms, clients, depth, keys, value_bytes } = self;
        let forms = forms.join(", ");
        write!(out, "{clients} clients, depth {depth}, {keys} keys of {value_bytes} bytes: {forms}")
    }
}

impl<'a> Words<'a> {
    /// Loads the scripts, for their digests.
    fn new(
        mix: &'a Mix,
        prefix: &'a str,
        link: &mut BufReader<TcpStream>,
    ) -> io::Result<Words<'a>> {
        let mut digests = Vec::new();
        for source in SCRIPTS {
            let mut bytes = Vec::new();
            encode(&["SCRIPT".into(), "LOAD".into(), source.into()], &mut bytes);
            link.get_mut().write_all(&bytes)?;

            bytes.clear();
            read_reply(link, &mut bytes)?;
            digests.extend(String::from_utf8_lossy(&bytes).lines().last().map(String::from));
        }
        Ok(Words { mix, prefix, digests, random: Random::new(1) })
    }

    fn pipelines(&mut self) -> Vec<Pipeline> {
        let mut pipelines = Vec::new();
        let mut total_bytes = 0;
        while pipelines.len() < PIPELINES && total_bytes < PIPELINES_BYTES_MAX {
            let pipeline = self.pipeline();
            total_bytes += pipeline.0.len();
            pipelines.push(pipeline);
        }
        pipelines
    }

    fn pipeline(&mut self) -> Pipeline {
        let mut pipeline = Pipeline(Vec::new(), 0);
        for _ in 0..self.mix.depth {
            let form = self.mix.forms[self.random.usize(..self.mix.forms.len())];

            // The commands of one form all use the same key of each kind first.
            let first = self.random.below(self.mix.keys);
            for command in form.split('|') {
                encode(&self.command(command, first), &mut pipeline.0);
                pipeline.1 += 1;
            }
        }
        pipeline
    }

    fn command(&mut self, form: &str, mut key: u64) -> Vec<String> {
        let expanded = match form.split_once(" *") {
            Some((head, rest)) => {
                let (count, repeated) = rest.split_at(rest.find(' ').expect("words follow"));
                head.to_owned() + &repeated.repeat(count.parse().expect("it is a number"))
            }
            None => form.to_owned(),
        };

        let prefix = self.prefix;
        let replace = |word: &str| match word {
            "S" | "N" | "F" | "A" | "H" | "U" | "Z" | "L" | "X" => {
                let number = std::mem::replace(&mut key, self.random.below(self.mix.keys));
                format!("{prefix}:{word}:{number}")
            }
            "M" => self.random.below(MEMBERS).to_string(),
            "SITE" => format!("{prefix}:site"),
            "V" => char::from(self.random.u8(b'a'..=b'b')).to_string().repeat(self.mix.value_bytes),
            _ => match word.strip_prefix('#') {
                Some(script) => {
                    self.digests[script.parse::<usize>().expect("it is a number")].clone()
                }
                None => word.to_owned(),
            },
        };
        expanded.split_ascii_whitespace().map(replace).collect()
    }
}

fn connect(address: SocketAddr) -> io::Result<BufReader<TcpStream>> {
    let socket = TcpStream::connect_timeout(&address, TIMEOUT)?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    Ok(BufReader::with_capacity(64 << 10, socket))
}

fn encode(words: &[String], out: &mut Vec<u8>) {
    out.extend_from_slice(format!("*{}\r\n", words.len()).as_bytes());
    for word in words {
        out.extend_from_slice(format!("${}\r\n{word}\r\n", word.len()).as_bytes());
    }
}

/// Appends the next reply to `out`. An error reply fails, also inside an array.
fn read_reply(input: &mut impl BufRead, out: &mut Vec<u8>) -> io::Result<()> {
    let start = out.len();
    input.read_until(b'\n', out)?;

    let line = String::from_utf8_lossy(&out[start..]);
    let count = || line[1..].trim_end().parse::<u64>().ok();
    match line.bytes().next() {
        Some(b'+' | b':') => Ok(()),
        Some(b'*') => (0..count().unwrap_or(0)).try_for_each(|_| read_reply(input, out)),
        Some(b'$') => {
            let bytes = count().map_or(0, |length| length + 2);
            input.take(bytes).read_to_end(out).map(drop)
        }
        _ => Err(io::Error::other(format!("unexpected reply {line:?}"))),
    }
}
