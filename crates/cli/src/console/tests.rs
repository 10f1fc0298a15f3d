//! Sends requests to a console whose cluster has fixed objects.

mod live;
mod pictures;

use axum::body::{Body, to_bytes};
use axum::http::HeaderMap;
use holdfast_api::names;
use holdfast_protocol::browse::{self, Backup, Change, File, send};
use jiff::Timestamp;
use serde_json::Value;
use tokio::io::AsyncWriteExt as _;
use tokio::time::Instant;

use super::*;
use crate::backups::browse::protocol::{Client, Versions};
use crate::diagnosis::inventory::tests::condition;
use crate::fixtures::{discovered, lines, listing, of_pvc, policy, snapshot};
use crate::terminal::submit;
use crate::terminal::transcript::{SharedTranscript, recording};
use crate::testing::{TestEnv, other_controllers, terminating_pvcs};

const HOST: &str = "127.0.0.1:8080";
const HOSTILE: &str = "\"><script>alert(1)<\u{202e}'$(reboot)&x=#.html";

struct Browser {
    console: Rc<Console>,
    env: TestEnv,
}

impl Browser {
    /// Namespace `a` has policy `p`, an unprotected PVC, a quota, and the deletions of [`listing`].
    async fn new(tenant: bool) -> Self {
        let object = |kind: &str, name: &str, spec: Value| json!({ "apiVersion": "v1", "kind": kind, "metadata": { "namespace": "a", "name": name }, "spec": spec });
        let mut repository = object(
            "Repository",
            "main",
            json!({
                "backend": { "filesystem": { "volume": { "pvc": { "name": "x" } } } },
                "encryption": { "passwordSecretRef": { "name": "x" } },
            }),
        );
        repository["apiVersion"] = json!(names::API_VERSION);
        let mut objects = vec![
            repository,
            json!(policy()),
            json!(snapshot("described", |s| s["spec"]["description"] = json!(HOSTILE))),
            object(
                "PersistentVolumeClaim",
                "forgotten",
                json!({ "resources": { "requests": { "storage": "1Gi" } } }),
            ),
            object(
                "ResourceQuota",
                "cap",
                json!({ "hard": { names::QUOTA_SIZE: "1Gi", names::QUOTA_COUNT: "9" } }),
            ),
        ];
        objects.push(json!(snapshot("safety", |s| {
            s["metadata"]["annotations"][names::SAFETY_BACKUP] = json!("true");
            s["spec"]["pin"] = json!(true);
            s["status"]["snapshot"]["identity"]["sourcePath"] = json!("/pvc/data");
        })));
        let pod = json!({ "nodeName": "n", "containers": [], "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": "data" } }] });
        objects.push(object("Pod", "app-0", pod));
        objects.extend(listing().snapshots.iter().map(|snapshot| json!(snapshot)));
        objects.extend(listing().entries.iter().map(|entry| json!(entry)));
        let env = TestEnv::without_reconcilers();
        env.add_namespace("a");
        objects.into_iter().for_each(|object| env.apply(object));
        if tenant {
            env.confine_to("a");
            env.forbid("acknowledge", "repositories");
        }
        let connection = env.connection().in_namespace("a");
        let console = Console::new(connection, vec!["--context=test".to_owned()])
            .await
            .unwrap();
        Self {
            console: Rc::new(console),
            env,
        }
    }

    async fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        form: &str,
    ) -> (u16, HeaderMap, String) {
        let mut request = axum::http::Request::builder()
            .method(method)
            .uri(path.replace("TOKEN", &self.console.token));
        for &(name, value) in headers {
            request = request.header(name, value);
        }
        let response =
            Box::pin(Rc::clone(&self.console).respond(request.body(Body::from(form.to_owned())).unwrap()));
        read(LocalSet::new().run_until(response).await).await
    }

    async fn get(&self, page: &str) -> String {
        let (status, _, text) = self
            .send("GET", &format!("/TOKEN/{page}"), &[("host", HOST)], "")
            .await;
        assert_eq!(status, 200, "{page}: {text}");
        text
    }

    async fn post(&self, page: &str, form: &str) -> u16 {
        let headers = [("host", HOST), ("origin", "http://127.0.0.1:8080")];
        self.send("POST", &format!("/TOKEN/{page}"), &headers, form)
            .await
            .0
    }

    fn writes(&self) -> Vec<(String, Value)> {
        let methods = [Method::POST, Method::PUT, Method::PATCH, Method::DELETE];
        let writes = methods
            .iter()
            .flat_map(|method| self.env.server.writes(method, ""));
        writes.map(|write| (write.path, write.body)).collect()
    }
}

async fn read(response: Response) -> (u16, HeaderMap, String) {
    let (head, body) = response.into_parts();
    let text = String::from_utf8(to_bytes(body, usize::MAX).await.unwrap().to_vec()).unwrap();
    (head.status.as_u16(), head.headers, text.replace("&#x2f;", "/"))
}

#[tokio::test(start_paused = true)]
async fn requests_need_the_token_a_loopback_host_and_the_same_origin() {
    let browser = Browser::new(false).await;
    let reads = browser.env.server.request_count();
    let action = "/TOKEN/backup?ns=a&source=p";
    for (method, path, host, origin) in [
        ("GET", "/", HOST, None),
        ("GET", "//", HOST, None),
        ("GET", "/TOKEN0/", HOST, None),
        ("GET", "/TOKEN/", "evil.example:8080", None),
        ("GET", "/TOKEN/", "localhost.evil.example", None),
        ("GET", "/TOKEN/", "[fd00::1]:8080", None),
        ("GET", "/TOKEN/", HOST, Some("http://evil.example")),
        ("POST", action, HOST, None),
        ("POST", action, HOST, Some("null")),
        ("POST", action, HOST, Some("http://127.0.0.1:8081")),
        ("PUT", action, HOST, Some("http://127.0.0.1:8080")),
    ] {
        let headers: Vec<_> = std::iter::once(("host", host))
            .chain(origin.map(|origin| ("origin", origin)))
            .collect();
        let (status, _, text) = browser.send(method, path, &headers, "").await;
        assert!(
            status == 403 && !text.contains(&browser.console.token),
            "{method} {path} {headers:?}: {status} {text}"
        );
    }
    assert_eq!(browser.env.server.request_count(), reads);
    for path in [action, "/TOKEN/?ns=a%2F..%2Fb"] {
        assert_eq!(
            browser.send("GET", path, &[("host", HOST)], "").await.0,
            400,
            "{path}"
        );
    }
    assert!(browser.writes().is_empty());

    let (status, _, text) = browser
        .send("GET", "/TOKEN/", &[("host", "[::1]:9000")], "")
        .await;
    assert_eq!(status, 200, "{text}");

    let (status, headers, text) = browser
        .send("GET", "/TOKEN/", &[("host", "localhost:9000")], "")
        .await;
    assert_eq!(status, 200, "{text}");
    assert!(
        headers["content-security-policy"]
            .to_str()
            .unwrap()
            .starts_with("default-src 'none';")
    );
    assert_ne!(browser.console.token, Browser::new(false).await.console.token);
}

#[tokio::test(start_paused = true)]
async fn every_page_renders_for_an_administrator_and_a_tenant() {
    for tenant in [false, true] {
        let browser = Browser::new(tenant).await;
        let approval = if tenant {
            "you lack the verb acknowledge"
        } else {
            "Approve the deletion"
        };
        for (page, expected) in [
            ("", "kubectl holdfast protect forgotten -n a"),
            ("", "pvc://x"),
            ("?q=nothing", "matches the filter"),
            ("history?ns=a&policy=p", "kubectl holdfast backup p -n a"),
            ("history?ns=a&policy=p&pvc=data", "until at least 2026-01-08"),
            ("history?ns=a&policy=p&pvc=data", "Undelete 4"),
            (
                "history?ns=a&policy=p&pvc=data",
                "Verification</dt><dd>Has not run yet",
            ),
            ("history?ns=a&policy=p&pvc=data", "Restore test</dt><dd>None"),
            ("restore?ns=a&source=snapshot/live", "Pod app-0 is using the PVC"),
            ("history?ns=a", "There is no backup"),
            (
                "restore?ns=a&source=snapshot/live",
                "kubectl holdfast rollback snapshot/live -n a",
            ),
            (
                "restore?ns=a&source=deletedsnapshot/one-0a1b2c3d&path=a%20b/c",
                "&#x27;--path=a b/c&#x27;",
            ),
            ("deletions", "would have no backup left"),
            (
                "approve?ns=a&source=repository/main",
                "from the recycle bin on 2026-01-08 03:04",
            ),
            ("approve?ns=a&source=repository/main", approval),
            ("quota", "of 1.0 GiB"),
            ("quota?ns=a", "of 9"),
            ("activity", "appear on this page"),
            ("console.css", "prefers-color-scheme"),
        ] {
            let text = browser.get(page).await;
            assert!(
                text.contains(expected) && !text.contains("<script"),
                "tenant {tenant}, {page}: {text}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn lost_namespace_is_offered_a_recovery_and_never_its_safety_backup() {
    let browser = Browser::new(false).await;
    let env = &browser.env;
    env.server
        .objects()
        .by_path
        .retain(|_, object| object["metadata"]["namespace"] != "a" || object["kind"] == "Repository");
    env.put(
        "repositories/a/main",
        json!({ "status": { "catalog": { "lastRefreshAt": Timestamp::UNIX_EPOCH } } }),
    );
    env.apply(json!(discovered("wiki", 1, |_| {})));
    env.apply(json!(discovered("wiki", 2, |s| s["metadata"]["annotations"]
        [names::SAFETY_BACKUP] =
        json!("true"))));
    let overview = browser.get("").await;
    for expected in [
        "Restore missing PVCs",
        "1</b>PVC can be restored",
        "\"Backups\">2<",
        "\"Size of the data\">1.0 KiB",
        "href=\"recovery?ns=a\"",
    ] {
        assert!(overview.contains(expected), "{expected}: {overview}");
    }
    assert!(!overview.contains("purge"), "{overview}");
    let plan = browser.get("recovery?ns=a").await;
    assert!(
        plan.contains(">wiki-1<") && plan.contains("Restore 1 PVC<"),
        "{plan}"
    );
    assert!(browser.writes().is_empty());
    let history = browser.get("history?ns=a&pvc=wiki").await;
    assert!(
        history.contains("button primary\" href=\"recovery?ns=a"),
        "{history}"
    );
    assert!(
        history.contains("wiki-1\">Browse files") && history.contains("Safety backup"),
        "{history}"
    );
}

#[tokio::test(start_paused = true)]
async fn backup_that_lacks_earlier_data_links_to_that_data() {
    let browser = Browser::new(false).await;
    browser.env.apply(json!(discovered("wiki", 1, |_| {})));
    browser.env.apply(json!(discovered(
        "wiki",
        2,
        |s| s["status"]["stats"]["sizeBytes"] = json!(0)
    )));
    for (name, has_link) in [("wiki-1", false), ("wiki-2", true)] {
        let page = browser.get(&format!("restore?ns=a&source=snapshot/{name}")).await;
        assert_eq!(page.contains("Browse the earlier data"), has_link, "{page}");
    }
}

#[tokio::test(start_paused = true)]
async fn approval_covers_only_what_the_page_showed() {
    let browser = Browser::new(false).await;
    let page = "approve?ns=a&source=repository/main";
    let shown = |text: String| {
        format!(
            "shown={}",
            &text.split_once("name=\"shown\" value=\"").unwrap().1[..64]
        )
    };
    let first = shown(browser.get(page).await);
    assert_eq!(browser.post(page, &first).await, 400, "not confirmed");
    // This deletion is older than the newest hold, so the annotation's value stays the same.
    let unseen = of_pvc("unseen", "db", Some(("2026-01-02T01:00:00Z", "True")));
    browser.env.apply(json!(unseen));
    assert_eq!(browser.post(page, &format!("{first}&confirm=yes")).await, 400);
    assert!(browser.writes().is_empty());

    let second = shown(browser.get(page).await);
    assert_eq!(browser.post(page, &format!("{second}&confirm=yes")).await, 303);
    let writes = browser.writes();
    assert!(
        matches!(&writes[..], [(path, _)] if path.ends_with("/repositories/main")),
        "{writes:?}"
    );
    assert_eq!(
        writes[0].1["metadata"]["annotations"][names::ALLOW_MASS_DELETION],
        "2026-01-02T02:00:00Z"
    );
}

#[tokio::test(start_paused = true)]
async fn rollback_is_confirmed_after_its_check() {
    let env = TestEnv::protected().await;
    let action = format!(
        "/TOKEN/rollback?ns=shop&source=snapshot/{}",
        env.names("snapshots")[0]
    );
    let console = Rc::new(Console::new(env.connection(), Vec::new()).await.unwrap());
    let browser = Browser { console, env };

    let submit = async |form: &'static str| {
        let request = axum::http::Request::post(action.replace("TOKEN", &browser.console.token))
            .header("host", HOST)
            .header("origin", format!("http://{HOST}"));
        let response = Rc::clone(&browser.console).respond(request.body(Body::from(form)).unwrap());

        let tasks = LocalSet::new();
        tasks.run_until(Box::pin(response)).await;
        tasks.await;
        browser.get("activity?ns=shop").await
    };

    let page = submit("check=yes").await;
    assert!(
        page.contains("found no file to delete") && page.contains(r#"name="confirm""#),
        "{page}"
    );

    assert_eq!(browser.env.take_steps(), "check");

    let page = submit("confirm=yes").await;
    assert!(page.contains("was rolled back"), "{page}");
}

#[tokio::test(start_paused = true)]
async fn actions_run_the_command_and_overwrite_nothing_without_confirmation() {
    let browser = Browser::new(false).await;
    for (page, form) in [
        ("restore?ns=a&source=snapshot/live", ""),
        ("restore?ns=a&source=snapshot/live", "to=forgotten"),
        ("rollback?ns=a&source=snapshot/live", ""),
        ("undelete?ns=a&source=--all", ""),
        ("purge?ns=a&source=one", "confirm=yes"),
    ] {
        assert_eq!(browser.post(page, form).await, 400, "{page} {form}");
    }
    assert!(browser.writes().is_empty());
    assert_eq!(
        browser
            .post(
                "restore?ns=a&source=snapshot/live&path=-x&policy=p&pvc=data",
                "to=copy"
            )
            .await,
        303
    );
    let writes = browser.writes();
    assert_eq!(writes.len(), 1, "{}", browser.get("activity").await);
    let spec = &writes[0].1["spec"];
    assert_eq!(
        json!([spec["selection"]["paths"], spec["target"]["pvc"]["name"]]),
        json!([["-x"], "copy"])
    );
    browser.env.forbid("create", "restores");
    browser
        .post("restore?ns=a&source=snapshot/live", "to=other")
        .await;
    let text = browser.get("activity").await;
    for part in [
        "kubectl holdfast restore snapshot/live --path=-x --to=copy -n a",
        "may not create restores",
        "Back to data",
    ] {
        assert!(text.contains(part), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn one_action_undeletes_held_and_binned_backups_but_no_routine_prunes() {
    let browser = Browser::new(false).await;
    assert_eq!(browser.post("undelete?ns=a&all=yes", "").await, 303);
    let writes = browser.writes();
    let mut patched: Vec<_> = writes
        .iter()
        .filter_map(|(path, _)| path.rsplit('/').next())
        .collect();
    patched.sort_unstable();
    let text = browser.get("activity").await;
    assert_eq!(
        patched,
        ["held", "last-0a1b2c3d", "one-0a1b2c3d", "two-0a1b2c3d"],
        "{text}"
    );
    assert!(
        text.contains("kubectl holdfast undelete --all --yes -n a"),
        "{text}"
    );
}

#[tokio::test(start_paused = true)]
async fn only_a_backup_limit_links_to_the_quota_page() {
    for (reason, key, expected) in [
        ("QuotaExceeded", names::QUOTA_COUNT, true),
        ("ApiRequestRejected", "pods", false),
    ] {
        let browser = Browser::new(false).await;
        let message = format!("exceeded quota: cap, requested: {key}=1");
        let waiting = snapshot("waiting", |s| {
            s["status"] =
                json!({ "phase": "Pending", "conditions": [condition("Ready", "False", reason, &message)] });
        });
        browser.env.apply(json!(waiting));
        let text = browser.get("history?ns=a&policy=p&pvc=data").await;
        assert_eq!(text.contains("reached its backup quota"), expected, "{text}");

        let transcript = SharedTranscript::default();
        let wait = submit::wait(&browser.console.connection, waiting, Some(Instant::now()));
        assert!(
            recording(transcript.clone(), wait)
                .await
                .unwrap_err()
                .to_string()
                .starts_with("timed out")
        );
        assert_eq!(transcript.borrow().needs_quota, expected, "{message}");
    }
}

#[tokio::test(start_paused = true)]
async fn overview_shows_a_deleted_password_and_holds_that_are_not_deletions() {
    let browser = Browser::new(false).await;
    for (key, status, reason) in [
        ("repositories/a/main", "True", "Connected"),
        ("snapshotpolicies/a/p", "False", "IdentityChangeHeld"),
    ] {
        let value = json!({ "conditions": [condition("Ready", status, reason, "m")] });
        browser.env.put(key, json!({ "status": value }));
    }
    let text = browser.get("?ns=a").await;
    for part in ["Secret a/x does not exist", "changes the identity, and lets"] {
        assert!(text.contains(part), "{part}: {text}");
    }
}

#[tokio::test(start_paused = true)]
async fn pages_show_running_backups_and_the_stored_size() {
    let browser = Browser::new(true).await;
    let running = snapshot("nightly", |s| {
        s["status"] = json!({
            "phase": "Running", "progress": { "bytesProcessed": 1024, "bytesTotal": 4096 },
            "resolved": { "sources": [{ "pvc": "data", "sourcePath": "/pvc/data" }] },
        });
    });
    browser.env.apply(json!(running));
    let size = json!({ "bytes": 3 << 20, "measuredAt": browser.env.now() });
    browser
        .env
        .put("repositories/a/main", json!({ "status": { "storedSize": size } }));
    for (page, expected) in [
        ("", "3.0 MiB"),
        ("", "1.0 KiB of 4.0 KiB (25%)"),
        ("?follow=1", "http-equiv=\"refresh\""),
        ("history?policy=p&pvc=data", "value=\"1024\" max=\"4096\""),
    ] {
        let text = browser.get(page).await;
        assert!(text.contains(expected), "{page}: {text}");
    }
}

#[tokio::test(start_paused = true)]
async fn history_tells_an_unreachable_backup_from_a_vanished_one() {
    for (state, other) in [("Unreachable", "Vanished"), ("Vanished", "Unreachable")] {
        let browser = Browser::new(false).await;
        browser.env.apply(json!(snapshot("absent", |s| {
            s["status"]["conditions"] = json!([condition(state, "True", state, "m")]);
        })));
        let text = browser.get("history?ns=a&policy=p&pvc=data").await;
        let has_badge = |state| text.contains(&format!(">{state}</span>"));
        assert!(has_badge(state) && !has_badge(other), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn restore_form_of_a_block_volume_does_not_mention_files() {
    let browser = Browser::new(false).await;
    let pvc = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": { "namespace": "a", "name": "data" }, "spec": { "volumeMode": "Block" },
    });
    browser.env.apply(pvc);
    let text = browser.get("restore?ns=a&source=snapshot/live").await;
    assert!(
        text.contains("overwrites the whole block volume") && !text.contains(" files"),
        "{text}"
    );
}

#[tokio::test(start_paused = true)]
async fn error_links_back_only_to_a_page_of_the_console() {
    let browser = Browser::new(false).await;
    for (host, expected) in [
        (HOST, "href=\"./quota?ns=a\">Go back"),
        ("evil.example", "Go to Volumes"),
    ] {
        let referer = format!("http://{host}/{}/quota?ns=a", browser.console.token);
        let headers = [("host", HOST), ("referer", referer.as_str())];
        let (status, _, text) = browser.send("GET", "/TOKEN/missing", &headers, "").await;
        assert!(status == 400 && text.contains(expected), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn hostile_names_and_contents_are_escaped() {
    let file: File = serde_json::from_value(json!({
        "path": HOSTILE, "type": "file", "size": 1, "mode": 0, "uid": 0, "gid": 0, "fingerprint": "f", "target": HOSTILE,
        "log": HOSTILE,
    }))
    .unwrap();
    let backup = Backup {
        id: "id".into(),
        started: Timestamp::UNIX_EPOCH,
    };
    let known = [data::Readable {
        source: "snapshot/x".to_owned(),
        id: "id".into(),
        started: None,
        is_safety_backup: false,
        series: String::new(),
        run: String::new(),
    }];
    let heading = json!({ "source": "snapshot/x", "started": backup.started, "pvc": HOSTILE, "policy": null, "path": format!("{HOSTILE}/{HOSTILE}") });
    let params = Params {
        method: Method::GET,
        page: String::new(),
        values: BTreeMap::new(),
        reload: false,
        back: None,
    };
    let versions = Versions {
        found: vec![(backup.clone(), file.clone())],
        unreadable: Vec::new(),
    };
    let changes = [Change {
        before: Some(file.clone()),
        after: None,
    }];
    let templates = render::environment(Vec::new()).unwrap();
    for page in [
        files::directory(heading.clone(), vec![file], 2, &params),
        files::file(
            heading.clone(),
            &versions,
            &backup,
            &known,
            Some(HOSTILE.into()),
            Some(files::EarlierVersion {
                started: backup.started,
                contents: b"old\n".to_vec(),
            }),
            &params,
        ),
        files::matches(heading.clone(), &versions, &known, &params),
        files::diff(heading, &changes, [&backup, &backup], &known[0], &known, &params),
        Page::new("waiting.html", json!({ "message": HOSTILE })),
        Page::new(
            "error.html",
            json!({ "error": format!("`{HOSTILE}` {HOSTILE}"), "back": HOSTILE }),
        ),
    ] {
        let shared = json!({ "ns": "a", "cluster_wide": true, "page": "", "query": { "path": HOSTILE, "q": HOSTILE }, "has_actions": true });
        let (status, _, text) = read(render::respond(&templates, StatusCode::OK, page, shared)).await;
        assert!(status == 200 && text.contains("&lt;script&gt;"), "{text}");
        assert!(
            !text.contains("<script") && !text.contains('\u{202e}') && !text.contains("&amp;lt;"),
            "{text}"
        );
        assert_eq!(
            text.contains("<title>Files"),
            text.contains("Only 1 of 3 matches"),
            "{text}"
        );
        assert_eq!(
            text.contains("<title>Files") || text.contains("<title>Versions"),
            text.contains("without its log"),
            "{text}"
        );
        assert_eq!(
            text.contains("<title>Versions"),
            text.contains("\"removed\">-old<"),
            "{text}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn download_is_an_attachment_and_fails_if_it_is_incomplete() {
    let file = json!({ "file": { "path": "a.html", "type": "file", "size": 3, "mode": 0, "uid": 0, "gid": 0, "fingerprint": "f" } });
    let mut answer: Vec<u8> = Vec::new();
    send(&mut answer, &browse::Response::Done).unwrap();
    send(&mut answer, &file).unwrap();
    send(&mut answer, &browse::Response::Data(3)).unwrap();
    answer.extend(b"<p>");
    send(&mut answer, &browse::Response::Done).unwrap();
    for (cut, expected) in [(0, Some(b"<p>".to_vec())), (1, None)] {
        let (ours, mut theirs) = tokio::io::duplex(1 << 16);
        theirs.write_all(&answer[..answer.len() - cut]).await.unwrap();
        theirs.shutdown().await.unwrap();
        let client = Client::open(ours, "token").await.unwrap();
        let backup = Backup {
            id: "id".into(),
            started: Timestamp::UNIX_EPOCH,
        };
        let check = async {
            let Reply::Other(response) = download::stream(client, backup, "d/\"\r\n") else {
                panic!("a download is not a page");
            };
            let (head, body) = http::secure(*response).into_parts();
            assert_eq!(head.headers["content-type"], "application/octet-stream");
            assert_eq!(
                head.headers["content-disposition"],
                "attachment; filename*=UTF-8''%22%5F%0A"
            );
            assert_eq!(head.headers["x-content-type-options"], "nosniff");
            assert!(
                head.headers["content-security-policy"]
                    .to_str()
                    .unwrap()
                    .contains("sandbox")
            );
            to_bytes(body, usize::MAX).await.ok().map(|bytes| bytes.to_vec())
        };
        assert_eq!(LocalSet::new().run_until(check).await, expected);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn pages_stay_small_with_ten_thousand_snapshots() {
    let browser = Browser::new(false).await;
    let kinds = [
        of_pvc("x", "data", None),
        of_pvc("x", "data", Some(("2026-01-02T01:00:00Z", "True"))),
    ]
    .map(|object| json!(object));
    for (number, mut object) in (0..10_000_i64).zip(kinds.into_iter().cycle()) {
        object["metadata"]["name"] = json!(format!("s-{number}"));
        object["metadata"]["uid"] = json!(format!("uid-{number}"));
        let started = Timestamp::from_second(1_700_000_000 + number * 3_600).unwrap();
        object["status"]["timing"] = json!({ "startTime": started, "durationSeconds": number % 60 });
        browser.env.apply(object);
    }
    for (page, expected) in [
        ("?ns=a", "deletion of 5002 backups"),
        ("history?ns=a&policy=p&pvc=data", "Page 1 of 201"),
        ("history?ns=a&policy=p&pvc=data&p=999", "Page 201 of 201"),
        ("deletions?ns=a&pvc=data&p=2", "Page 2 of 101"),
    ] {
        let text = browser.get(page).await;
        assert!(
            text.contains(expected) && text.len() < 100_000,
            "{page} has {} bytes: {text}",
            text.len()
        );
    }
    assert!(
        browser.console.cache.borrow().is_some(),
        "paging reuses the objects"
    );
}

#[tokio::test(start_paused = true)]
async fn overview_shows_when_the_restore_test_passed_and_how_long_it_took() {
    let browser = Browser::new(false).await;
    let metadata = json!({ "namespace": "a", "name": "t", "labels": { names::RESTORE_TEST_LABEL: "t" } });
    let claim = json!({ "metadata": { "annotations": { names::SOURCE_PVC: "data" } } });
    let pod = json!({ "volumes": [{ "ephemeral": { "volumeClaimTemplate": claim } }] });
    for object in [
        json!({
            "apiVersion": names::API_VERSION, "kind": "Restore", "metadata": metadata,
            "spec": { "source": { "fromPolicy": { "name": "p" } }, "target": { "populator": {} } },
            "status": { "test": { "lastPassed": { "jobUid": "j", "endTime": "2001-02-03T04:05:06Z", "durationSeconds": 125 } } },
        }),
        json!({ "kind": "CronJob", "metadata": metadata, "spec": { "jobTemplate": { "spec": { "template": { "spec": pod } } } } }),
    ] {
        browser.env.apply(object);
    }
    let page = browser.get("?ns=a").await;
    assert!(
        page.contains("2001-02-03") && page.contains("took 2m5s"),
        "{page}"
    );
}

#[tokio::test(start_paused = true)]
async fn new_pvc_joins_the_policy_of_its_workload() {
    let env = TestEnv::protected().await;
    env.delete("deployments/wiki");
    env.add_application("shop", "wiki", &["data", "pages"]).await;
    let console = Rc::new(Console::new(env.connection(), Vec::new()).await.unwrap());
    let browser = Browser { console, env };
    assert!(
        browser
            .get("?ns=shop")
            .await
            .contains("Adds the PVC to policy wiki")
    );
    browser.post("protect?ns=shop&source=pages&policy=wiki", "").await;
    assert_eq!(
        browser.env.get("snapshotpolicies/wiki")["spec"]["sources"][1]["pvc"]["name"],
        "pages"
    );
}

#[tokio::test(start_paused = true)]
async fn tenant_of_central_movers_is_offered_only_a_restore_into_a_new_pvc() {
    let env = TestEnv::unprotected(&["shop"], &["data"]).await;
    env.ok("protect deployment/wiki").await;
    let source = format!("snapshot/{}", env.names("snapshots")[0]);
    env.set_files("data", &[]);
    env.ok("backup wiki").await;
    env.put(
        "clusterrepositories/nas",
        json!({ "spec": { "execution": { "mode": "Central" }, "credentialProjection": null } }),
    );
    env.settle().await;
    env.confine_to("shop");
    let refusal = env.run(&format!("restore {source}")).await;
    assert!(
        !refusal
            .assert_has("--to NEW-PVC")
            .text
            .contains("holdfast rollback"),
        "{refusal}"
    );
    let console = Rc::new(Console::new(env.connection(), Vec::new()).await.unwrap());
    let browser = Browser { console, env };
    for (page, offered) in [
        ("history?ns=shop&policy=wiki".to_owned(), "--to data-restored"),
        (
            format!("restore?ns=shop&source={source}"),
            "Restore into a new PVC",
        ),
    ] {
        let html = browser.get(&page).await;
        assert!(html.contains(offered), "{html}");
        for refused in [
            "files?",
            "diff?",
            "#rollback",
            "holdfast rollback",
            "Restore in place",
        ] {
            assert!(!html.contains(refused), "{refused}: {html}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn overview_starts_with_the_totals_and_counts_each_pvc_once() {
    let browser = Browser::new(false).await;
    let mut second = json!(policy());
    second["metadata"] = json!({ "namespace": "a", "name": "second" });
    second["spec"]["copyMethod"] = json!("Direct");
    browser.env.apply(second);

    let page = browser.get("").await;
    assert!(page.find("class=\"tiles\"").unwrap() < page.find("class=\"problem\"").unwrap());
    // PVC data has a row for each policy, and PVC db has a held deletion.
    assert!(page.contains("2</b>PVCs need attention"), "{page}");
    assert_eq!(page.matches("copied live (Direct)").count(), 1, "{page}");
}

#[tokio::test(start_paused = true)]
async fn quota_page_says_how_to_free_and_change_an_existing_quota() {
    let browser = Browser::new(true).await;
    let usage = json!({ names::QUOTA_SIZE: "1Gi", names::QUOTA_COUNT: "9" });
    browser.env.put(
        "resourcequotas/a/cap",
        json!({ "status": { "hard": usage, "used": usage } }),
    );

    let page = browser.get("quota?ns=a").await;
    assert!(page.contains("How to free quota</h2><p>"), "{page}");
    assert!(
        page.contains("kubectl edit quota cap -n a") && !page.contains("create quota"),
        "{page}"
    );
}

#[tokio::test(start_paused = true)]
async fn hold_has_the_words_groups_and_counts_of_the_plugin() {
    let env = other_controllers::with_scheduled_backups().await;
    env.delete_as("kro", "snapshotschedules/wiki");
    env.settle().await;
    env.ok("status -o wide").await.assert_has("1 + 3 held");
    let plugin = lines(&env.ok("deletions").await.stdout);
    assert!(
        plugin[3].starts_with("wiki data 3 ") && plugin[3].ends_with("Held on approval"),
        "{plugin:#?}"
    );

    let console = Rc::new(Console::new(env.connection(), Vec::new()).await.unwrap());
    let browser = Browser { console, env };
    let cause = "kro deleted schedule wiki at 2026-01-04";

    let overview = browser.get("?ns=shop").await;
    for expected in [
        cause,
        "holds the deletion of 3 backups",
        "1</b>PVC backed up",
        "1 + 3 held",
    ] {
        assert!(overview.contains(expected), "{expected}: {overview}");
    }

    for (page, rows) in [("deletions?ns=shop", 1), ("deletions?ns=shop&pvc=data", 3)] {
        let html = browser.get(page).await;
        assert!(
            html.contains(cause) && html.contains("holds the deletion of 3 backups"),
            "{html}"
        );
        assert_eq!(html.matches(">on approval<").count(), rows, "{html}");
    }
}

const INTACT: &str = "The backups are intact.";

/// Deletes the Snapshots of `wiki`, which has four backups.
async fn delete_all_snapshots(threshold: u8) -> TestEnv {
    let env = other_controllers::with_scheduled_backups().await;
    let protection = json!({ "deletionProtection": { "threshold": threshold } });
    env.put("repositories/nas", json!({ "spec": protection }));
    env.settle().await;

    for name in env.names("snapshots") {
        env.delete(&format!("snapshots/{name}"));
    }
    env.settle().await;
    env
}

/// Asserts that each view begins with the safety of the backups, and shows the `held` ones as backups of their PVC.
async fn assert_hold_looks_safe(env: TestEnv, held: &str) {
    for command in ["status", "deletions", "deletions wiki"] {
        let text = env.ok(command).await.stdout;
        assert!(text.starts_with(INTACT), "{command}: {text}");
    }

    let status = lines(&env.ok("status -o wide").await.stdout);
    let row = status.iter().find(|line| line.starts_with("data wiki")).unwrap();
    assert!(
        row.contains(&format!(" {held} ")) && !row.contains("0 +"),
        "{row}"
    );
    assert!(
        row.contains("Deletion held") && row.contains("min ago 1.0 GiB"),
        "{row}"
    );

    for command in ["doctor", "download wiki v1 --timeout 1s", "cat pvc/data v1"] {
        let text = env.run(command).await.text;
        assert!(
            !text.contains("no backup") && !text.contains("newer"),
            "{command}: {text}"
        );
    }

    let console = Rc::new(Console::new(env.connection(), Vec::new()).await.unwrap());
    let browser = Browser { console, env };
    for page in ["?ns=shop", "deletions?ns=shop", "history?ns=shop&policy=wiki"] {
        let html = browser.get(page).await;
        let (before, _) = html.split_once(INTACT).expect(&html);
        assert!(!before.contains("<p>") && !before.contains("problem"), "{html}");

        for none in [
            "\"Backups\">0",
            ">0 backups",
            "No backup",
            "no backup,",
            "routine prunes",
        ] {
            assert!(!html.contains(none), "{none}: {html}");
        }
    }

    let overview = browser.get("?ns=shop").await;
    assert_eq!(overview.matches(&format!(">{held}<")).count(), 2, "{overview}");
    assert!(!overview.contains("permanently"), "{overview}");
}

#[tokio::test(start_paused = true)]
async fn held_wave_of_all_backups_looks_safe() {
    assert_hold_looks_safe(delete_all_snapshots(2).await, "4 held").await;
}

#[tokio::test(start_paused = true)]
async fn held_expiry_of_the_last_backup_looks_safe() {
    assert_hold_looks_safe(delete_all_snapshots(10).await, "1 held").await;
}

#[tokio::test(start_paused = true)]
async fn held_backups_of_a_deleted_policy_stay_in_the_row_of_their_pvc() {
    let env = other_controllers::with_scheduled_backups().await;
    let deletion = json!({ "deletion": { "onPolicyDelete": "Delete" } });
    env.put("snapshotpolicies/wiki", json!({ "spec": deletion }));
    env.settle().await;
    env.delete("snapshotpolicies/wiki");
    env.settle().await;
    env.ok("status -o wide").await.assert_has(" 4 held ");

    let console = Rc::new(Console::new(env.connection(), Vec::new()).await.unwrap());
    let overview = Browser { console, env }.get("?ns=shop").await;
    assert_eq!(overview.matches(">4 held<").count(), 2, "{overview}");
}

#[tokio::test(start_paused = true)]
async fn held_backup_that_has_vanished_is_not_called_intact() {
    let env = delete_all_snapshots(2).await;
    let key = format!("snapshots/{}", env.names("snapshots")[0]);
    let mut conditions = env.get(&key)["status"]["conditions"].take();
    conditions.as_array_mut().unwrap().push(json!({
        "type": "Vanished", "status": "True", "reason": "SnapshotVanished", "message": "",
        "lastTransitionTime": env.now(),
    }));
    env.put(&key, json!({ "status": { "conditions": conditions } }));

    for command in ["status", "deletions"] {
        let text = env.ok(command).await.stdout;
        assert!(
            text.starts_with("Holdfast holds the deletion of 4 backups"),
            "{text}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn changed_database_is_shown_with_its_file_and_remedy() {
    let env = TestEnv::protected().await;
    env.set_files("data", &[("<db>.busy", 1 << 30)]);
    env.ok("backup wiki").await;
    env.settle().await;
    let console = Rc::new(Console::new(env.connection(), Vec::new()).await.unwrap());
    let browser = Browser { console, env };

    for page in ["?ns=shop", "history?ns=shop&policy=wiki"] {
        let text = browser.get(page).await;
        for part in ["May be inconsistent", "&lt;db&gt;.busy", "back up a dump"] {
            assert!(text.contains(part), "{page} lacks {part}: {text}");
        }
        assert!(!text.contains("<db>"), "{page}");
    }
}

#[tokio::test(start_paused = true)]
async fn terminating_pvc_is_restored_only_into_a_new_pvc() {
    let env = TestEnv::protected().await;
    terminating_pvcs::delete_while_in_use(&env).await;
    let form = format!("restore?ns=shop&source=snapshot/{}", env.names("snapshots")[0]);
    let console = Rc::new(Console::new(env.connection(), Vec::new()).await.unwrap());
    let browser = Browser { console, env };

    for page in [
        "?ns=shop",
        "history?ns=shop&policy=wiki",
        "recovery?ns=shop",
        &form,
    ] {
        let text = browser.get(page).await;
        assert!(text.contains(terminating_pvcs::ERROR), "{page}: {text}");
        assert!(
            !text.contains("Restore missing PVCs…") && !text.contains("action=\"rollback"),
            "{page}: {text}"
        );
    }
}
