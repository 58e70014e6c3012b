//! Tests the web console of three real nodes in a real browser. Set TERCET_PICTURES=DIR to save
//! screenshots in DIR.

mod browser;
mod proxy;
mod shop;

use browser::{Browser, ENTER, ESCAPE, TAB};
use client::Client;
use client::topic::{ConsumerOptions, Outgoing, Policy, Selection, SubQueue};
use fixture::{Nodes, Setup, program, servers};
use harness::cluster::ask::http_get;
use rustix::process::Signal;
use serde_json::json;
use shop::Shop;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use wait::TIMEOUT;

/// Each console page, with CSS selectors and the text expected in each selected element under the
/// example shop workload.
const PAGES: [(&str, &[(&str, &str)]); 13] = [
    (
        "locks",
        &[("#held-locks", "jobs/nightly"), ("#busiest", "cart/"), ("#deadlocks-broken", "stock/")],
    ),
    (
        "lock?name=accounts/1042",
        &[
            ("#holders", "exclusive"),
            ("#waiters", "reports"),
            ("#why-it-is-unavailable", "deadlock cycle"),
            ("#history", "released"),
        ],
    ),
    ("graph", &[("#clients", "2 clients wait for each other"), ("#waits", "in a cycle")]),
    (
        "queues",
        &[
            ("#queues-and-topics", "paused"),
            ("#queues-and-topics", "240"),
            ("#queues-and-topics", "/s"),
            ("#queues-and-topics", "2 named subscriptions"),
        ],
    ),
    (
        "queue?name=mail",
        &[
            ("#dead-letters", "ada@example.com"),
            ("#messages", "in-flight"),
            ("#consumers td", ""),
            ("#schedules", "digest"),
            ("#depth .legend", "In flight"),
        ],
    ),
    ("queue?name=payments", &[("#subscriptions", "ledger"), (".tiles", "700")]),
    (
        "clients",
        &[
            ("#connected-clients", "jobs/nightly"),
            ("#connected-clients", "mail"),
            ("#connected-clients", "127.0.0.1"),
        ],
    ),
    (
        "cache",
        &[
            ("#keys", "Shared: cached by"),
            ("#keys", "Modified: "),
            ("#keys-by-near-cache dd", "S"),
            ("#namespaces", "write-back"),
        ],
    ),
    ("line?name=price/jam", &[("#value", "4.20"), ("#state", "write-through")]),
    ("usage", &[("#cluster", "queue disk space"), ("#topics-and-queues", "payments")]),
    ("performance", &[("#requests-by-kind", "Lock"), ("#frames-per-batch", "%")]),
    (
        "cluster",
        &[
            ("#health", "Healthy"),
            ("#nodes", "Node 3"),
            ("#nodes [data-column=CPU]", "%"),
            ("#nodes [data-column=Memory]", "MiB"),
            ("#leaders-and-replicas", "follower"),
        ],
    ),
    (
        "node",
        &[
            ("#configuration", "environment"),
            ("#configuration", ".toml"),
            ("#configuration", "configured as auto"),
            ("#log", "INFO"),
        ],
    ),
];
/// A name that would run code if it were treated as markup or passed to a shell. It also has
/// invalid UTF-8 and a right-to-left override.
const HOSTILE: &[u8] =
    b"-\"'><img src=x onerror=alert(1)></text></svg><script>alert(1)</script>\n\ndata: $(exit)&%2F?#\xff\xe2\x80\xae";
const HOSTILE_SHOWN: &str = r#"-"'><img src=x onerror=alert(1)></text></svg><script>alert(1)</script>\n\ndata: $(exit)&%2F?#\xff\u{202e}"#;

/// Three nodes, a browser on the first node's console, and a client. The nodes are dropped last.
struct Scene {
    client: Client,
    browser: Browser,
    cluster: Nodes,
}

impl Scene {
    fn new(setup: Setup) -> Scene {
        let mut setup = setup.shards(6);
        std::fs::create_dir_all(&setup.config.data_dir).expect("the directory is made");

        // Start the nodes through a script that passes one setting in a file and one in the
        // environment, so that the node page shows both sources.
        let [file, starter] =
            ["toml", "sh"].map(|it| setup.config.data_dir.join("tercetd").with_extension(it));
        let script = format!(
            "#!/bin/sh\nTERCET_READS=lease exec '{}' --config '{}' \"$@\"",
            program("tercetd").display(),
            file.display()
        );
        // Let `sh` write the script, so that this process never has the file open for writing. A
        // child that another thread forks could inherit that descriptor, and executing the script
        // would then fail with ETXTBSY.
        let write = r#"echo 'segments-max = 8' >"$1" && printf %s "$0" >"$2" && chmod +x "$2""#;
        let written =
            Command::new("sh").args(["-c", write, &script]).args([&file, &starter]).status();
        assert!(written.is_ok_and(|it| it.success()));
        setup.config.tercetd = Some(starter);
        let cluster = setup.start();
        let client = shop::connect(&servers(&cluster)).expect("a client connects");
        Scene { client, browser: Browser::start(), cluster }
    }

    /// Screenshots show the data directory, so they use a path that does not identify the user.
    fn for_pictures(mut setup: Setup) -> Scene {
        if std::env::var_os("TERCET_PICTURES").is_some() {
            let directory = std::env::temp_dir().join(format!("console-{}", std::process::id()));
            let _absent = std::fs::remove_dir_all(&directory);
            setup.config.data_dir = directory;
        }
        Scene::new(setup)
    }

    fn open(&self, page: &str) {
        self.browser.open(&format!("http://{}/console/{page}", self.cluster.nodes()[0].http));
    }

    /// Saves a screenshot of the whole page, if `TERCET_PICTURES` is set.
    fn picture(&self, name: &str, width: u64) {
        let Some(dir) = std::env::var_os("TERCET_PICTURES") else { return };
        self.browser.resize(width, 400);
        let height = self.browser.eval("document.documentElement.scrollHeight").as_u64();
        self.browser.resize(width, height.expect("it is a number").min(1500));
        self.browser.screenshot(&Path::new(&dir).join(name).with_extension("png"));
    }

    /// Asserts that nothing overflows a narrow window, except elements with their own scroll bar.
    fn assert_fits(&self, page: &str) {
        self.browser.resize(360, 740);
        let cut = "[document.documentElement, ...document.querySelectorAll('.card, .tile, dialog, .scrolls:has(.rows)')]\
            .filter(it => it.scrollWidth > it.clientWidth).map(it => it.id || it.className || it.tagName)";
        assert_eq!(self.browser.eval(cut), json!([]), "too wide on {page}");
        self.browser.resize(1280, 800);
    }

    /// Clicks the action whose label starts with `verb`, and confirms it. Returns the CLI command
    /// that the dialog showed.
    fn confirm(&self, verb: &str) -> String {
        self.browser.click(&format!("[aria-label^='{verb}']"));
        let [title, command] =
            ["#confirm-title", "#confirm-command"].map(|it| self.browser.text(it));
        self.browser.click("#confirm-do");
        self.browser.until_shown("#done", &format!("Done: {}", title.trim_end_matches('?')));
        command
    }
}

#[test]
#[ignore = "make console-test runs it: it needs Chromium"]
fn every_page_shows_the_cluster_light_and_dark_narrow_and_to_screen_readers() {
    let scene = Scene::for_pictures(Setup::replicated(3));
    let (browser, _shop) = (&scene.browser, Shop::open(&servers(&scene.cluster)).unwrap());
    for (page, shown) in PAGES {
        scene.open(page);
        shown.iter().for_each(|(part, text)| browser.until_shown(part, text));
        assert_eq!(browser.nameless(), [""; 0], "on {page}");
        let name =
            if page.ends_with("payments") { "topic" } else { page.split('?').next().unwrap() };
        let grounds = ["dark", "light"].map(|scheme| {
            browser.prefer(scheme);
            assert_eq!(
                browser.eval(&format!("({})", include_str!("contrast.js"))),
                json!([]),
                "{scheme} {page}"
            );
            scene.picture(&format!("{name}-{scheme}"), 1280);
            browser.eval("getComputedStyle(document.body).backgroundColor")
        });
        assert_ne!(grounds[0], grounds[1]);
        scene.picture(&format!("{name}-narrow"), 360);
        scene.assert_fits(page);
    }
    browser.click("#freeze");
    let frozen = browser.text("main");
    browser.until("performance.now() > (window.frozenAt ??= performance.now()) + 1000");
    assert_eq!(browser.text("main"), frozen, "the uptime stands still");
    browser.click("#theme");
    scene.open("cluster");
    assert_eq!(
        browser.eval("getComputedStyle(document.body).colorScheme"),
        "dark",
        "a choice is kept"
    );
    assert_eq!(browser.complaints(), json!([]));
}

#[test]
#[ignore = "make console-test runs it: it needs Chromium"]
fn a_hostile_name_is_text_on_every_page_and_in_every_command() {
    let mut setup = Setup::replicated(3);
    setup.config.data_dir.push("<img src=x onerror=alert(3)>");
    let scene = Scene::new(setup);
    let (browser, client) = (&scene.browser, &scene.client);
    shop::deadlock(client, [HOSTILE, &[HOSTILE, b"2"].concat()]).unwrap();
    let (other, note) =
        (shop::connect(&servers(&scene.cluster)).unwrap(), "<img src=x onerror=alert(2)>");
    let _held = client.lock(HOSTILE).note(note).wait(TIMEOUT).acquire().wait().unwrap();
    let _waits = other.lock(HOSTILE).note(note).wait(3 * TIMEOUT).acquire();
    let topic = client.topic(HOSTILE);
    let message = || Outgoing::new(HOSTILE).header("h", HOSTILE);
    topic.send_all([message(), message()]).wait().unwrap();
    topic.pop(ConsumerOptions::DEFAULT, TIMEOUT).wait().unwrap().unwrap().reject().wait().unwrap();
    client.cache().put(HOSTILE, HOSTILE).wait().unwrap();
    let check = |page: &str| {
        browser.until_shown("main", HOSTILE_SHOWN);
        let planted = "document.querySelectorAll('main img, body script, [onerror]').length";
        assert_eq!(browser.eval(planted), 0, "on {page}");
        scene.assert_fits(page);
    };
    for list in ["graph", "locks", "queues", "cache?prefix=-%22%27%3E%3Cimg"] {
        scene.open(list);
        check(list);
        browser.click("td a.name");
        browser.until_shown("h1", HOSTILE_SHOWN);
        browser.until("'live' in document.documentElement.dataset");
        check(&format!("what {list} leads to"));
    }
    let command = scene.confirm("Delete");
    scene.open("clients");
    check("clients");
    scene.open("queues?q=onerror");
    browser.click("td a.name");
    browser.click("#dead-letters td a");
    browser.until_shown("#headers", HOSTILE_SHOWN);
    check("a message");
    scene.open("node");
    browser.until_shown("#configuration", "<img src=x onerror=alert(3)>");
    assert_eq!(client.cache().get(HOSTILE).wait().unwrap(), None);
    client.cache().put(HOSTILE, "again").wait().unwrap();
    let command = command.replacen("tercet", program("tercet").to_str().unwrap(), 1);
    assert!(
        Command::new("bash").args(["-c", &command]).output().unwrap().status.success(),
        "{command}"
    );
    assert_eq!(client.cache().get(HOSTILE).wait().unwrap(), None, "{command} does the same");
    assert_eq!(browser.complaints(), json!([]));
    // Inject markup directly into the page, as if escaping had failed. Its script must still not
    // run.
    browser.eval(
        "document.body.insertAdjacentHTML('beforeend', '<img src=x onerror=\"window.ran=1\">')",
    );
    browser.until("document.body.lastChild.complete");
    assert_eq!(browser.eval("window.ran"), json!(null));
}

#[test]
#[ignore = "make console-test runs it: it needs Chromium"]
fn an_action_asks_first_and_can_be_done_by_the_keyboard_alone() {
    let scene = Scene::new(Setup::replicated(3));
    let (browser, client) = (&scene.browser, &scene.client);
    scene.open("locks");
    browser.until_shown("#held-locks", "No lock is held");
    let _held = ["backup", "jobs/nightly"].map(|name| client.lock(name).acquire().wait().unwrap());
    browser.press("/jobs");
    browser.until_shown("#held-locks", "backup");
    browser.press(ENTER);
    browser.until("location.search == '?q=jobs' && 'live' in document.documentElement.dataset");
    browser.press(&[TAB, ENTER].concat());
    browser.tab_to("td a");
    browser.press(ENTER);
    browser.until_shown("h1", "jobs/nightly");
    browser.tab_to(".act");
    browser.press(&[ENTER, "never mind", ESCAPE].concat());
    assert_eq!(client.locks().show("jobs/nightly").wait().unwrap().holders, 1);
    browser.press(&[ENTER, "web-3 is gone"].concat());
    assert!(browser.text("#confirm-command").ends_with("--reason='web-3 is gone' jobs/nightly"));
    assert_eq!(browser.nameless(), [""; 0]);
    scene.picture("confirm", 1280);
    browser.press(ENTER);
    browser.until_shown("#history", "revoked");

    let mail = client.topic("mail");
    mail.create(Policy::DEFAULT).wait().unwrap();
    mail.send("hello").wait().unwrap();
    mail.pop(ConsumerOptions::DEFAULT, TIMEOUT).wait().unwrap().unwrap().reject().wait().unwrap();
    scene.open("queue?name=mail");
    for (verb, wanted) in [
        ("Redrive", (1, 0, false)),
        ("Pause", (1, 0, true)),
        ("Resume", (1, 0, false)),
        ("Purge", (0, 0, false)),
    ] {
        assert!(scene.confirm(verb).ends_with(&format!("queue {} mail", verb.to_lowercase())));
        let total = mail.stats().wait().unwrap().total;
        assert_eq!((total.ready, total.dead, total.policy.paused), wanted, "after {verb}");
    }
    push_a_test_message_and_purge_one_subscription(&scene, &mail);
    scene.open("cluster");
    // Wait until all shards have their preferred leaders, so that leadership no longer moves by
    // itself.
    browser.until("[...document.querySelectorAll('#nodes [data-column=Leads]')].every(it => it.innerText == 2)");
    a_follower_takes_over(&scene);
}

fn a_follower_takes_over(scene: &Scene) {
    let command = scene.confirm("follower");
    let (_, arguments) = command.split_once("transfer-leader ").expect("it is a transfer");
    let (group, node) = arguments.split_once(' ').expect("it names a group and a node");
    scene.browser.until(&format!(
        "document.querySelector('.map').rows[{node}].cells[{group} + 1].matches('.is-leader')"
    ));
}

fn push_a_test_message_and_purge_one_subscription(scene: &Scene, mail: &client::topic::Topic) {
    let (browser, text) = (&scene.browser, "<b>it's a test");
    let audit = mail.subscribe("audit", Default::default()).wait().expect("it is created");
    browser.click("[aria-label^='Push']");
    browser.press(&[text, ENTER].concat());
    browser.until_shown("#done", "Done: Push");
    browser.until_shown("#subscriptions", "audit");
    browser.click("#subscriptions td a");
    browser.until_shown("h1", "audit");
    browser.until_shown("main", text);
    assert!(scene.confirm("Purge").ends_with("queue purge --subscription=audit mail"));
    assert_eq!([&audit, mail].map(|it| it.stats().wait().expect("it exists").total.ready), [0, 1]);
}

#[test]
#[ignore = "make console-test runs it: it needs Chromium"]
fn the_backlog_is_found_among_many_queues_and_a_message_opens_whole() {
    let scene = Scene::new(Setup::replicated(3));
    let (browser, client) = (&scene.browser, &scene.client);
    for number in 0..133 {
        client.topic(format!("team/{number:03}")).create(Policy::DEFAULT).wait().unwrap();
    }
    let topic = client.topic("team/132");
    topic.subscribe("audit", Default::default()).wait().unwrap();
    topic.subscription("default").delete().wait().unwrap();
    let payload = format!("{}the end", "a long line\n".repeat(2_000));
    topic.send(Outgoing::new(payload).header("trace", "4bf92f35")).wait().unwrap();
    let first_is = |name: &str| {
        browser.until(&format!("document.querySelector('td a.name')?.innerText == '{name}'"));
    };

    scene.open("queues");
    first_is("team/132");
    browser.click("th a[href*='sort=Queue']");
    first_is("team/000");
    browser.click("a[href*='page=2']");
    first_is("team/100");
    browser.until_shown("#queues-and-topics", "101 to 133 of 133");
    browser.press(&["/M/13", ENTER].concat());
    first_is("team/130");

    scene.open("queue?name=team/132");
    browser.click("#subscriptions td a");
    browser.until_shown("h1", "audit");
    browser.click("#messages td a");
    browser.until_shown("#payload", "the end");
    browser.until_shown("#headers", "4bf92f35");
    assert_eq!(browser.nameless(), [""; 0]);
    scene.assert_fits("a message");
    assert_eq!(browser.complaints(), json!([]));
}

#[test]
#[ignore = "make console-test runs it: it needs Chromium"]
fn a_chart_opens_with_what_happened_before() {
    let scene = Scene::new(Setup::one_node());
    let audit = scene.client.topic("jobs").subscribe("audit", Default::default()).wait().unwrap();
    scene.client.topic("jobs").send_all(["x"; 77]).wait().unwrap();
    // No page is open while the node records its first two samples.
    std::thread::sleep(Duration::from_secs(35));
    for topic in [scene.client.topic("jobs"), audit] {
        topic.purge(Selection::of(SubQueue::Live)).wait().unwrap();
    }

    for page in ["queue?name=jobs", "subscription?topic=jobs&name=audit"] {
        scene.open(page);
        let heights =
            "new Set([...document.querySelector('#depth polyline').points].map(it => it.y))";
        scene.browser.until(&format!("{heights}.size > 1"));
    }
}

#[test]
#[ignore = "make console-test runs it: it needs Chromium"]
fn large_messages_idle_consumers_and_dead_letters_of_subscriptions_are_shown() {
    let scene = Scene::new(Setup::one_node());
    let topic = scene.client.topic("scans");
    topic.create(Policy { partitions: 1, ..Policy::DEFAULT }).wait().unwrap();
    let archive = topic.subscribe("archive", Default::default()).wait().unwrap();
    for payload in ["first", &"x".repeat(1_040_000), &"y".repeat(1_040_000), "the last"] {
        topic.send(payload).wait().unwrap();
    }
    archive
        .pop(ConsumerOptions::DEFAULT, TIMEOUT)
        .wait()
        .unwrap()
        .unwrap()
        .reject()
        .wait()
        .unwrap();

    scene.open("queue?name=scans");
    scene.browser.until_shown("#messages", "the last");
    scene.browser.until_shown("#dead-letters", "Named subscriptions have 1.");
    scene.browser.until_shown("#messages", "Named subscriptions have 3.");

    let idle = scene.client.topic("quiet").subscribe("watcher", Default::default()).wait().unwrap();
    let mut consumer = idle.consumer(ConsumerOptions::DEFAULT);
    let waiting = std::thread::spawn(move || consumer.next(2 * TIMEOUT).wait().map(drop));
    scene.open("clients");
    scene.browser.until_shown("#connected-clients", "watcher of quiet");
    scene.client.topic("quiet").send("the end").wait().unwrap();
    waiting.join().unwrap().unwrap();
}

#[test]
#[ignore = "make console-test runs it: it needs Chromium"]
fn an_open_page_shows_a_dead_leader_and_outlives_the_majority() {
    let mut scene = Scene::new(Setup::failover(3));
    scene.open("cluster");
    let leads = "document.querySelector('.map tbody tr:nth-child(2) .is-leader')";
    scene.browser.until(leads);
    scene.browser.until_shown("#health", "Healthy");
    scene.cluster.kill(2).unwrap();
    scene.browser.until_shown("#health", "Node 2 at");
    scene
        .browser
        .until(&format!("!{leads} && document.querySelectorAll('.is-leader').length == 7"));
    scene.picture("failover", 1280);

    // Pause a node to test detection by timeout. Unlike a dead node, a paused one does not refuse
    // connections.
    scene.cluster.signal(3, Signal::STOP).unwrap();

    scene.browser.until_shown("#health", "Node 3 at");
    scene.browser.until_shown("#health", "No majority");
    scene.cluster.kill(3).unwrap();
    for page in ["locks", "queue?name=mail", "cache"] {
        scene.open(page);
        scene.browser.until_shown(".lacks", "No leader for shards 0-5");
    }
    scene.open("node");
    scene.cluster.kill(1).unwrap();
    scene.browser.until_shown("#lost", "Node 1 is not responding");
    (1..=3).for_each(|node| scene.cluster.spawn(node, &[]).unwrap());
    scene.browser.until_shown("#health", "Healthy");
}

#[test]
#[ignore = "make console-test runs it: it needs Chromium"]
fn pages_links_and_actions_work_under_a_path_prefix() {
    let scene = Scene::new(Setup::replicated(3));
    let (browser, topic) = (&scene.browser, scene.client.topic("wide"));
    topic.create(Policy { partitions: 120, ..Policy::DEFAULT }).wait().unwrap();
    topic.send_all((0..1_000).map(|n| Outgoing::new("x").key(format!("{n}")))).wait().unwrap();
    let proxy = proxy::Proxy::start(scene.cluster.nodes()[0].http, "/ops/tercet");
    for start in ["/", "/console", "/console/"] {
        browser.open(&format!("{}{start}", proxy.url));
        browser.until_shown("#health", "Healthy");
    }
    browser.click("nav a[href=queues]");
    browser.until_shown("#queues-and-topics", "wide");
    browser.click("td a.name");
    browser.until_shown("#partitions", "#119");
    browser.until_shown("#messages", "119:");
    browser.until("'live' in document.documentElement.dataset");
    browser.until("document.querySelector('#depth polyline').points.length > 1");
    scene.confirm("Pause");
    assert!(topic.stats().wait().unwrap().total.policy.paused);
    assert_eq!(browser.complaints(), json!([]));
    browser.click("nav a:last-child");
    browser.click("a[href=console]");
    browser.until_shown("#health", "Healthy");
    assert_eq!(proxy.unprefixed(), [""; 0]);
}

#[test]
fn viewers_share_a_page_and_only_so_many_different_ones_are_open() {
    let cluster = Setup::one_node().start();
    let http = cluster.nodes()[0].http;
    let follow = |prefix: u32| {
        let mut stream = TcpStream::connect(http).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        write!(stream, "GET /console/live/queues?prefix={prefix} HTTP/1.1\r\nHost: {http}\r\n\r\n")
            .unwrap();
        let mut stream = BufReader::new(stream);
        let mut status = String::new();
        stream.read_line(&mut status).unwrap();
        assert!(status.contains("200"), "{status}");
        stream
    };
    let viewers: Vec<_> = (0..64).map(|viewer| follow(viewer % 32)).collect();
    let status = |page: &str| http_get(http, &format!("/console/{page}"), TIMEOUT).unwrap().0;
    assert_eq!((status("queues?prefix=7"), status("node")), (200, 429));
    drop(viewers);
    wait::until_eq("the abandoned pages are closed", || status("node"), 200);
}
