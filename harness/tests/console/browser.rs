//! A headless Chromium, driven through WebDriver. The browser is stopped when the test ends.

use base64::Engine;
use harness::cluster::reserve;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use wait::TIMEOUT;

/// WebDriver's codes for special keyboard keys.
pub const TAB: &str = "\u{e004}";
pub const ENTER: &str = "\u{e007}";
pub const ESCAPE: &str = "\u{e00c}";

pub struct Browser {
    driver: Child,
    port: u16,
    /// The URL path of the WebDriver session.
    session: String,
}

impl Browser {
    pub fn start() -> Browser {
        // With `--port=0`, chromedriver picks a port on ::1, and exits if that port is in use on
        // 127.0.0.1.
        let mut reserved = Vec::new();
        let port = reserve(0, &mut reserved).expect("a port is free").port();
        let mut command = Command::new("chromedriver");
        let driver = command.arg(format!("--port={port}")).stdout(Stdio::piped()).spawn();
        let mut driver = driver.expect("it is installed: apt-get install chromium-driver");
        let printed = BufReader::new(driver.stdout.as_mut().expect("it is piped")).lines();
        let started = printed.map_while(Result::ok).any(|line| line.contains("successfully"));
        let mut browser = Browser { driver, port, session: "/session".into() };
        assert!(started, "chromedriver did not start on port {port}");
        let flags = [
            "--headless",
            "--no-sandbox",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--hide-scrollbars",
            "--no-proxy-server",
        ];
        let wanted = json!({ "goog:chromeOptions": { "args": flags }, "goog:loggingPrefs": { "browser": "ALL" } });
        let session = browser.post("", json!({ "capabilities": { "alwaysMatch": wanted } }));
        browser.session += &format!("/{}", session["sessionId"].as_str().expect("it has an id"));
        browser.resize(1280, 800);
        browser
    }

    /// Opens a page, and waits until its event stream is live.
    pub fn open(&self, url: &str) {
        self.post("/url", json!({ "url": url }));
        self.until("'live' in document.documentElement.dataset");
    }

    /// Evaluates a JavaScript expression.
    pub fn eval(&self, expression: &str) -> Value {
        self.post("/execute/sync", json!({ "script": format!("return {expression}"), "args": [] }))
    }

    pub fn until(&self, condition: &str) {
        wait::until_ok(condition, || match self.eval(&format!("Boolean({condition})")) == true {
            true => Ok(()),
            false => Err(self.text("body")),
        });
    }

    /// Waits until a visible element that matches `selector` contains `text`.
    pub fn until_shown(&self, selector: &str, text: &str) {
        let (selector, text) = (json!(selector), json!(text));
        self.until(&format!(
            "[...document.querySelectorAll({selector})].some(it => it.checkVisibility() && it.innerText.includes({text}))"
        ));
    }

    pub fn text(&self, selector: &str) -> String {
        let text = self.eval(&format!("document.querySelector({}).innerText", json!(selector)));
        text.as_str().expect("it is text").into()
    }

    /// Clicks the element that matches `selector` with the mouse.
    pub fn click(&self, selector: &str) {
        self.until(&format!("document.querySelector({})", json!(selector)));
        let found = self.post("/element", json!({ "using": "css selector", "value": selector }));
        let id =
            found.as_object().and_then(|it| it.values().next()?.as_str()).expect("it has an id");
        self.post(&format!("/element/{id}/click"), json!({}));
    }

    pub fn press(&self, keys: &str) {
        let press = |key: char| ["keyDown", "keyUp"].map(|it| json!({ "type": it, "value": key }));
        let presses: Vec<Value> = keys.chars().flat_map(press).collect();
        self.post(
            "/actions",
            json!({ "actions": [{ "type": "key", "id": "keys", "actions": presses }] }),
        );
    }

    /// Presses Tab until the focused element matches `selector`.
    pub fn tab_to(&self, selector: &str) {
        let is_there = format!("document.activeElement.matches({})", json!(selector));
        let found = (0..60).any(|_| {
            self.press(TAB);
            self.eval(&is_there) == true
        });
        assert!(found, "the tabulator does not reach {selector}");
    }

    pub fn resize(&self, width: u64, height: u64) {
        let size =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.devtools("Emulation.setDeviceMetricsOverride", size);
    }

    /// Sets the preferred colour scheme: "light" or "dark".
    pub fn prefer(&self, scheme: &str) {
        let features = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        self.devtools("Emulation.setEmulatedMedia", features);
    }

    /// Returns the roles of the elements that need an accessible name and have none.
    pub fn nameless(&self) -> Vec<String> {
        let named = [
            "link",
            "button",
            "searchbox",
            "textbox",
            "heading",
            "table",
            "image",
            "dialog",
            "navigation",
            "columnheader",
        ];
        let tree = self.devtools("Accessibility.getFullAXTree", json!({}));
        let nodes = tree["nodes"].as_array().expect("a tree has nodes").iter();
        let nodes = nodes.filter(|it| {
            it["ignored"] == false && it["name"]["value"].as_str().is_none_or(str::is_empty)
        });
        nodes
            .filter_map(|it| it["role"]["value"].as_str())
            .filter(|it| named.contains(it))
            .map(String::from)
            .collect()
    }

    /// Returns the script, network and content security policy errors since the last call.
    pub fn complaints(&self) -> Value {
        self.post("/se/log", json!({ "type": "browser" }))
    }

    pub fn screenshot(&self, file: &Path) {
        let picture = self.devtools("Page.captureScreenshot", json!({}));
        let picture = picture["data"].as_str().expect("it is text");
        let picture = base64::prelude::BASE64_STANDARD.decode(picture).expect("it is base64");
        std::fs::write(file, picture).expect("the picture is written");
    }

    fn devtools(&self, command: &str, params: Value) -> Value {
        self.post("/goog/cdp/execute", json!({ "cmd": command, "params": params }))
    }

    fn post(&self, path: &str, body: Value) -> Value {
        let value = self.ask("POST", path, &body).expect("the driver answers")["value"].take();
        assert!(value["error"].is_null(), "{path} {body}: {}", value["message"]);
        value
    }

    fn ask(&self, method: &str, path: &str, body: &Value) -> std::io::Result<Value> {
        let (mut stream, body) = (TcpStream::connect(("127.0.0.1", self.port))?, body.to_string());
        stream.set_read_timeout(Some(TIMEOUT))?;
        let head = format!("{method} {}{path} HTTP/1.1\r\nHost: localhost", self.session);
        stream.write_all(
            format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes(),
        )?;
        let mut answer = BufReader::new(stream);
        answer.by_ref().lines().map_while(Result::ok).find(String::is_empty);
        // The driver keeps the connection open, so read only one JSON document.
        let mut documents = serde_json::Deserializer::from_reader(answer).into_iter();
        Ok(documents.next().ok_or(std::io::ErrorKind::UnexpectedEof)??)
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Deleting the session ends Chromium. This fails if the driver has already exited.
        let _ = self.ask("DELETE", "", &json!({}));
        let _ = self.driver.kill();
        let _ = self.driver.wait();
    }
}
