//! Tests schedules that use time zone names or newer cron syntax, such as `@daily`. Covers the
//! newest feature level, and a level that predates both.

use client::Code;
use client::topic::Schedule;
use fixture::{Nodes, Setup};
use serde_json::Value;
use std::io::{Read, Write};

/// Runs `tercet queue schedule set` without access to time zone files, and returns its JSON output.
fn set(cluster: &Nodes, cron: &str, zone: &str) -> Value {
    let mut command = cluster.tool();
    command.env("TZDIR", cluster.data_dir()).arg("--json");
    command.args(["queue", "schedule", "set", "jobs", "s", "x", "--cron", cron, "--zone", zone]);
    let output = command.output().expect("tercet starts");
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).expect("it prints a document")
}

#[test]
fn a_zone_name_needs_no_files_and_setting_a_schedule_shows_its_next_tick_and_warnings() {
    let cluster = Setup::one_node().start();
    let hour = |set: &Value| set["next_ms"].as_u64().map(|ms| ms / 3_600_000 % 24);
    let tokyo = set(&cluster, "@daily", "Asia/Tokyo");
    assert_eq!((hour(&tokyo), tokyo["warnings"].as_array().map(Vec::len)), (Some(15), Some(0)));
    let west = set(&cluster, "0 12 * * mon-sun", "UTC+2");
    assert_eq!(hour(&west), Some(14));
    assert!(west["warnings"][0].as_str().is_some_and(|it| it.contains("west")), "{west}");

    let body = r#"{"when": "@every 600000", "payload": "x"}"#;
    let head = "PUT /v1/queues/jobs/schedules/s HTTP/1.1\r\nHost: localhost\r\nConnection: close";
    let mut http = std::net::TcpStream::connect(cluster.nodes()[0].http).expect("it accepts");
    write!(http, "{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).expect("it is sent");
    let mut answer = String::new();
    http.read_to_string(&mut answer).expect("it is answered");
    let answer = answer.to_lowercase();
    assert!(answer.starts_with("http/1.1 204") && answer.contains("tercet-next-ms: "), "{answer}");
    assert!(answer.contains("tercet-warning: @every 600000 means"), "{answer}");
}

#[test]
fn below_their_level_no_schedule_is_stored_that_an_older_leader_could_not_read() {
    let cluster = Setup::one_node().level_max(13).start();
    let topic = cluster.client().topic("jobs");
    let daily = topic.schedule("s", Schedule::cron("@daily", "x")).wait();
    assert_eq!(daily.err().and_then(|error| error.code()), Some(Code::LevelTooLow));
    let named = Schedule { zone: "Asia/Tokyo".into(), ..Schedule::cron("0 0 * * *", "x") };
    match topic.schedule("s", named).wait() {
        Ok(()) => {
            assert_eq!(topic.schedules().wait().expect("they are listed")[0].schedule.zone, "JST-9")
        }
        // On a host without time zone files, the name cannot be converted to a POSIX TZ rule, so
        // the schedule is refused.
        Err(error) => assert_eq!(error.code(), Some(Code::BadSchedule)),
    }
}
