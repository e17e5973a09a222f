//! Headless Chromium, driven by WebDriver. It can resolve no name, so it reaches only 127.0.0.1.
//!
//! Every function here panics on failure.

use std::fs;

use serde_json::{Value, json};

use crate::guide::number_after;
use crate::process::{self, Running};
use crate::scratch::Scratch;
use crate::{http, wait};

/// Where `scripts/install-test-tools.sh` puts the accessibility checker.
const AXE: &str = "/usr/local/lib/ballast-tests/axe.min.js";

/// WebDriver's code for that key.
pub const TAB: &str = "\u{e004}";
/// The same.
pub const ENTER: &str = "\u{e007}";

pub struct Browser {
    session: String,
    _driver: Running,
}

impl Browser {
    /// Starts with an empty profile, light and 1280 pixels wide.
    pub fn start(scratch: &Scratch) -> Browser {
        let log = scratch.path().join("chromedriver.log");
        let driver = Running::start(&log, &["chromedriver", "--port=0"], false);
        let started = || number_after(&driver.log(), "started successfully on port ");
        let session =
            format!("http://127.0.0.1:{}/session", wait::until("chromedriver", 60, started));
        let mut arguments = vec![
            "--headless",
            "--disable-gpu",
            "--disable-background-networking",
            "--disable-component-update",
            "--no-proxy-server",
            "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
            // Chromium then ends with its driver, which ends with the test.
            "--remote-debugging-pipe",
        ];
        let profile = format!("--user-data-dir={}", scratch.file("chromium"));
        arguments.push(&profile);
        arguments.extend(nix::unistd::geteuid().is_root().then_some("--no-sandbox"));
        let wanted = json!({"goog:chromeOptions": {"args": arguments}, "goog:loggingPrefs": {"browser": "ALL"}});
        let mut browser = Browser { session, _driver: driver };
        let made = browser.post("", &json!({"capabilities": {"alwaysMatch": wanted}}));
        browser.session += &format!("/{}", made["sessionId"].as_str().expect("it has one"));
        browser.emulate(1280, "light");
        browser
    }

    fn try_post(&self, path: &str, body: &Value) -> Result<Value, String> {
        let answer = http::send("POST", &format!("{}{path}", self.session), &[], &body.to_string());
        let answer = answer.expect("chromedriver answers");
        let mut value: Value = serde_json::from_str(&answer.body).expect("it is JSON");
        if answer.status == 200 {
            Ok(value["value"].take())
        } else {
            Err(value["value"]["message"].to_string())
        }
    }

    #[track_caller]
    fn post(&self, path: &str, body: &Value) -> Value {
        self.try_post(path, body).unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    #[track_caller]
    fn devtools(&self, command: &str, parameters: &Value) -> Value {
        self.post("/goog/cdp/execute", &json!({"cmd": command, "params": parameters}))
    }

    /// Sets the window's width, and `light` or `dark`.
    pub fn emulate(&self, width: u32, scheme: &str) {
        let size =
            json!({"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": width < 600});
        self.devtools("Emulation.setDeviceMetricsOverride", &size);
        let features = json!([{"name": "prefers-color-scheme", "value": scheme}]);
        self.devtools("Emulation.setEmulatedMedia", &json!({"features": features}));
    }

    /// Goes to a link, and waits until it is loaded.
    #[track_caller]
    pub fn open(&self, url: &str) {
        self.post("/url", &json!({"url": url}));
    }

    /// The value of an expression of JavaScript, or of its promise.
    #[track_caller]
    pub fn evaluate(&self, expression: &str) -> Value {
        let asked = json!({"expression": expression, "awaitPromise": true, "returnByValue": true});
        let mut answer = self.devtools("Runtime.evaluate", &asked);
        assert!(answer["exceptionDetails"].is_null(), "{}", answer["exceptionDetails"]);
        answer["result"]["value"].take()
    }

    /// The text that a user sees in all that a CSS selector finds, with single spaces.
    #[track_caller]
    pub fn text(&self, selector: &str) -> String {
        let all = format!("[...document.querySelectorAll({})]", json!(selector));
        let seen =
            ".filter(it => it.checkVisibility({visibilityProperty: true})).map(it => it.innerText)";
        let text = self.evaluate(&format!("{all}{seen}.join(' ')"));
        Vec::from_iter(text.as_str().expect("it is text").split_whitespace()).join(" ")
    }

    /// Waits until that text has `words`, and returns it.
    #[track_caller]
    pub fn await_text(&self, selector: &str, words: &str, seconds: u64) -> String {
        let found =
            wait::within(seconds, || Some(self.text(selector)).filter(|text| text.contains(words)));
        let Some(text) = found else {
            panic!("no {words:?} in {selector} within {seconds} s: {}", self.text("body"))
        };
        text
    }

    #[track_caller]
    fn element(&self, using: &str, value: &str) -> String {
        let found = self.try_post("/element", &json!({"using": using, "value": value}));
        let Ok(found) = found else { panic!("no {value} in: {}", self.text("body")) };
        let id = found.as_object().and_then(|fields| fields.values().next()?.as_str());
        format!("/element/{}", id.expect("it has an id"))
    }

    /// Clicks the first link or button with this text or label, and waits for the next page.
    #[track_caller]
    pub fn click(&self, name: &str) {
        let path =
            format!("(//a|//button)[@aria-label='{name}' or not(@aria-label) and .='{name}']");
        let element = self.element("xpath", &path);
        self.leave_by(|| drop(self.post(&format!("{element}/click"), &json!({}))));
    }

    /// Does what leads to another page, and waits until that is loaded.
    #[track_caller]
    pub fn leave_by(&self, action: impl FnOnce()) {
        self.evaluate("window.isLeft = true");
        action();
        // A script fails while its page is being replaced.
        let script = "return !window.isLeft && document.readyState == 'complete'";
        let has_come = || self.try_post("/execute/sync", &json!({"script": script, "args": []}));
        wait::until_true("the next page", 60, || has_come() == Ok(json!(true)));
    }

    /// Types into the field with this name. In a list that chooses the entry.
    #[track_caller]
    pub fn fill(&self, name: &str, text: &str) {
        let element = self.element("css selector", &format!("[name='{name}']:not([type=hidden])"));
        self.post(&format!("{element}/value"), &json!({"text": text}));
    }

    /// Presses keys, wherever the focus is.
    #[track_caller]
    pub fn press(&self, keys: &str) {
        let stroke =
            |key: char| ["keyDown", "keyUp"].map(|kind| json!({"type": kind, "value": key}));
        let strokes = Vec::from_iter(keys.chars().flat_map(stroke));
        self.post(
            "/actions",
            &json!({"actions": [{"type": "key", "id": "keys", "actions": strokes}]}),
        );
    }

    /// What axe-core finds on this page: each rule that is broken, and where.
    #[track_caller]
    pub fn accessibility_faults(&self) -> Vec<String> {
        let axe = fs::read_to_string(AXE).expect("scripts/install-test-tools.sh installs it");
        let faults = self.evaluate(&format!(
            "if (!window.axe) {{ {axe} }}
             axe.run({{preload: false}}).then(it => it.violations.map(
                 it => `${{it.impact}} ${{it.id}}: ${{it.nodes[0].html}} ${{it.nodes[0].failureSummary}}`))"
        ));
        serde_json::from_value(faults).expect("it is a list")
    }

    /// The errors of scripts and of the content security policy since the last call.
    pub fn errors(&self) -> Vec<String> {
        let log = self.post("/se/log", &json!({"type": "browser"}));
        let all = log.as_array().into_iter().flatten();
        let errors = all.filter(|entry| entry["level"] == "SEVERE" && entry["source"] != "network");
        errors.map(|entry| entry["message"].to_string()).collect()
    }

    /// Writes the whole page as a PNG file.
    pub fn photograph(&self, file: &str) {
        let size = self.evaluate(
            "({x: 0, y: 0, scale: 1, width: innerWidth, height: document.body.scrollHeight})",
        );
        let shot = self.devtools(
            "Page.captureScreenshot",
            &json!({"captureBeyondViewport": true, "clip": size}),
        );
        fs::write(file, shot["data"].as_str().expect("it has some")).expect("it can be written");
        process::run("sh", &["-ec", "base64 -d \"$0\" >\"$0.new\"; mv \"$0.new\" \"$0\"", file]);
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // So that it writes nothing more into a folder that is about to be removed.
        let _ = http::send("DELETE", &self.session, &[], "");
    }
}
