//! Tests that the console shows the correct state of each action, also when it waits or fails. The real reconcilers run.

mod chromium;

use holdfast_protocol::outcome::FailureClass;

use super::*;
use crate::testing::browsing::{self, SessionFault};
use crate::testing::{Fault, Op, quota};

/// A console whose actions continue between requests. It must be used inside [`with_tasks`].
struct Live {
    console: Rc<Console>,
    env: TestEnv,
}

async fn with_tasks(env: TestEnv, test: impl AsyncFnOnce(Live)) {
    let console = Rc::new(Console::new(env.connection(), Vec::new()).await.unwrap());
    LocalSet::new()
        .run_until(Box::pin(test(Live { console, env })))
        .await;
}

impl Live {
    async fn send(&self, method: Method, page: &str, form: &str) -> (u16, String) {
        let request = axum::http::Request::builder()
            .method(method)
            .uri(format!("/{}/{page}", self.console.token));
        let request = request
            .header("host", HOST)
            .header("origin", format!("http://{HOST}"));
        let request = request.body(Body::from(form.to_owned())).unwrap();
        let (status, _, text) = read(Box::pin(Rc::clone(&self.console).respond(request)).await).await;
        (status, text.split("<main").last().unwrap().to_owned())
    }

    /// Reloads a page for as long as it shows only the progress.
    async fn get(&self, page: &str) -> (u16, String) {
        for _ in 0..1_000 {
            let (status, text) = self.send(Method::GET, page, "").await;
            if !text.contains("<h1>Opening the backup") {
                return (status, text);
            }
        }
        panic!("{page} never loads");
    }

    async fn expect(&self, page: &str, status: u16, parts: &[&str]) -> String {
        let (actual, text) = self.get(page).await;
        assert!(
            actual == status && parts.iter().all(|part| text.contains(part)),
            "{page}: {actual} {parts:?} {text}"
        );
        text
    }

    async fn act(&self, page: &str, form: &str) {
        let (status, text) = self.send(Method::POST, page, form).await;
        assert_eq!(status, 303, "{text}");
    }

    /// Lets time pass, and asserts the state of the newest action. Returns the page.
    async fn expect_state(&self, after: &str, state: &str) -> String {
        self.env.advance(after).await;
        let (_, text) = self.get("activity?ns=shop").await;
        let badge = text.split("<span class=\"badge").nth(1).unwrap();
        assert!(
            badge.split("</span>").next().unwrap().ends_with(state),
            "{state}: {text}"
        );
        text
    }

    fn source(&self) -> String {
        format!("ns=shop&source=snapshot/{}", self.env.names("snapshots")[0])
    }
}

#[tokio::test(start_paused = true)]
async fn backup_at_the_quota_waits_and_then_succeeds() {
    let env = quota::protected(&[("v1", 1 << 30)]).await;
    quota::set_limit(&env, "1Mi").await;
    with_tasks(env, async |live| {
        live.act("backup?ns=shop&source=wiki", "").await;
        assert!(
            live.expect_state("100s", "Waiting")
                .await
                .contains("reached its backup quota")
        );
        quota::set_limit(&live.env, "1Ti").await;
        live.expect_state("2m", "Succeeded").await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn backup_without_its_secret_waits_and_says_why() {
    let env = TestEnv::protected().await;
    env.delete("secrets/keys");
    with_tasks(env, async |live| {
        live.act("backup?ns=shop&source=wiki", "").await;
        assert!(live.expect_state("5m", "Waiting").await.contains("Secret"));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn approved_deletion_is_not_offered_for_undeleting() {
    with_tasks(delete_all_snapshots(2).await, async |live| {
        // The page must not depend on how soon the operator acts.
        live.env.stop_operator().await;
        let page = "approve?ns=shop&source=repository/nas";
        let review = live
            .expect(page, 200, &["An unknown user deleted 4 Snapshots"])
            .await;
        let shown = &review.split_once("name=\"shown\" value=\"").unwrap().1[..64];
        live.act(page, &format!("shown={shown}&confirm=yes")).await;

        let page = live.expect("deletions?ns=shop", 200, &[">Deleting<"]).await;
        assert!(!page.contains("Undelete") && !page.contains(INTACT), "{page}");
        let output = live.env.ok("deletions").await;
        let text = &output.assert_has("Deleting").text;
        assert!(!text.contains(INTACT) && !text.contains("undelete"), "{output}");
        // Until a Job has started, a user who regrets the approval can still act.
        live.env.run("undelete wiki --timeout 1s").await;
        assert!(
            live.env
                .list("snapshots")
                .iter()
                .all(|s| s["metadata"]["annotations"][names::UNDELETE].is_string())
        );
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn undeleting_in_all_namespaces_needs_a_confirmation() {
    with_tasks(delete_all_snapshots(2).await, async |live| {
        live.expect("deletions", 200, &["name=\"confirm\""]).await;
        assert_eq!(live.send(Method::POST, "undelete?all=yes", "").await.0, 400);
        live.act("undelete?all=yes", "confirm=yes").await;
        live.expect_state("1m", "Succeeded").await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn restore_into_a_recreated_pvc_is_the_last_restore() {
    let env = TestEnv::protected().await;
    env.delete("deployments/wiki");
    env.settle().await;
    env.delete("persistentvolumeclaims/data");
    env.settle().await;
    with_tasks(env, async |live| {
        live.act(&format!("restore?{}", live.source()), "confirm=yes")
            .await;
        live.expect_state("2m", "Succeeded").await;
        live.expect("history?ns=shop&policy=wiki&pvc=data", 200, &["Last restore"])
            .await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn rollback_and_its_undo_say_what_they_do_beside_the_confirmation() {
    let env = TestEnv::protected().await;
    env.set_files("data", &[("v1", 1 << 30), ("thesis.txt", 1 << 20)]);
    with_tasks(env, async |live| {
        let rollback = format!("rollback?{}", live.source());
        live.act(&rollback, "check=yes").await;
        let page = live.expect_state("1m", "Waiting").await;
        let form = page.split_once("<form class=\"choice\"").unwrap().1;
        assert!(
            form.contains("DELETES 1 file") && form.contains("thesis.txt"),
            "{page}"
        );

        live.act(&rollback, "confirm=yes").await;
        let page = live.expect_state("5m", "Succeeded").await;
        let link = page
            .split("href=\"")
            .find(|link| link.contains("Undo the rollback"))
            .unwrap();
        let undo = link.split('#').next().unwrap().replace("&amp;", "&");
        live.expect(&undo, 200, &["<h2>Undo the rollback of PVC data"])
            .await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn namespace_may_have_surrounding_spaces() {
    with_tasks(TestEnv::protected().await, async |live| {
        live.expect("?ns=+shop+", 200, &["policy=wiki"]).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn application_of_several_users_gets_a_button_instead_of_a_flag() {
    let env = TestEnv::unprotected(&["shop"], &["data"]).await;
    let mut spec = env.get("pods/wiki-0")["spec"].take();
    spec["securityContext"]["runAsUser"] = json!(999);
    env.put("pods/helper", json!({ "spec": spec }));
    env.settle().await;
    with_tasks(env, async |live| {
        live.act("protect?ns=shop&source=data", "").await;
        let page = live.expect_state("10s", "Failed").await;
        assert!(
            page.contains("Protect without root") && !page.contains("add --privileged"),
            "{page}"
        );

        live.act("protect?ns=shop&source=data", "privileged=false").await;
        live.expect_state("5m", "Succeeded").await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn action_whose_api_server_is_lost_has_an_unknown_result() {
    let env = TestEnv::protected().await;
    env.set_fault(Op::Backup, Fault::Stall);
    with_tasks(env, async |live| {
        live.act("backup?ns=shop&source=wiki", "").await;
        live.expect_state("10s", "Running").await;
        live.env.fail_requests("snapshots");
        live.env.advance("10s").await;
        let page = live.expect_state("6m", "Unknown").await;
        assert!(page.contains("may still be running"), "{page}");
        live.expect("history?ns=shop&policy=wiki", 400, &["That did not work"])
            .await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn backup_that_the_storage_refuses_fails_with_the_cause() {
    let env = TestEnv::protected().await;
    env.set_fault(
        Op::Backup,
        Fault::Fail(FailureClass::CredentialsRefused, "the storage denied access"),
    );
    with_tasks(env, async |live| {
        live.act("backup?ns=shop&source=wiki", "").await;
        live.env.advance("10m").await;
        let page = live
            .expect("activity?ns=shop", 200, &["the storage denied access"])
            .await;
        assert!(!page.contains(">Succeeded<"), "{page}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn failing_session_gives_a_message_and_an_expired_one_is_replaced() {
    let env = TestEnv::protected().await;
    browsing::simulate_sessions(&env);
    with_tasks(env, async |live| {
        let pages = ["files", "download"].map(|page| format!("{page}?{}&path=v1", live.source()));
        for (fault, message) in [
            (SessionFault::Refuses, "storage denied access"),
            (SessionFault::Hangs, "storage may not be answering"),
            (SessionFault::Ends, "was lost: try again"),
        ] {
            browsing::set_session_fault(Some(fault));
            for page in &pages {
                live.expect(page, 400, &[message]).await;
            }
        }

        browsing::set_session_fault(None);
        for name in live.env.names("restores") {
            live.env.delete(&format!("restores/{name}"));
        }
        live.env.settle().await;
        live.expect(&pages[0], 200, &["v1"]).await;
    })
    .await;
}

/// The quota has no room for the backup in the recycle bin.
async fn deleted_backup_beyond_the_quota() -> TestEnv {
    let env = quota::protected(&[("v1", 1 << 30)]).await;
    env.ok("backup wiki").await;
    env.delete(&format!("snapshots/{}", env.names("snapshots")[0]));
    let hard = json!({ names::QUOTA_COUNT: "1" });
    env.put("resourcequotas/backups", json!({ "spec": { "hard": hard } }));
    let variables = json!([{ "name": "HOLDFAST_QUOTA_ENFORCEMENT", "value": "true" }]);
    let pod = json!({ "spec": { "containers": [{ "name": "operator", "env": variables }] } });
    env.put(
        "deployments/holdfast-system/holdfast-operator",
        json!({ "spec": { "template": pod } }),
    );
    env.advance("2m").await;
    env
}

#[tokio::test(start_paused = true)]
async fn undeleting_beyond_the_quota_warns_and_succeeds() {
    let env = deleted_backup_beyond_the_quota().await;
    with_tasks(env, async |live| {
        live.act("undelete?ns=shop&all=yes", "").await;
        let page = live.expect_state("1m", "Succeeded").await;
        assert!(page.contains("over its limit"), "{page}");
    })
    .await;
}

/// The PVCs `data` and `db` have two backups each, all in the recycle bin.
async fn deleted_backups_of_two_pvcs() -> TestEnv {
    let env = TestEnv::unprotected(&["shop"], &["data", "db"]).await;
    env.ok("protect deployment/wiki").await;
    env.ok("backup wiki").await;
    for name in env.names("snapshots") {
        env.delete(&format!("snapshots/{name}"));
    }
    env.settle().await;
    env
}

#[tokio::test(start_paused = true)]
async fn undeleting_all_of_a_filtered_list_leaves_other_pvcs_alone() {
    for has_policy in [true, false] {
        let env = deleted_backups_of_two_pvcs().await;
        if !has_policy {
            env.delete("snapshotpolicies/wiki");
        }
        with_tasks(env, async |live| {
            let page = live.expect("deletions?ns=shop&pvc=db", 200, &[]).await;
            let before = page.split_once(">Undelete all").unwrap().0;
            let action = before
                .rsplit_once("action=\"")
                .unwrap()
                .1
                .split('"')
                .next()
                .unwrap();
            live.act(&action.replace("&amp;", "&"), "").await;
            live.expect_state("1m", "Succeeded").await;

            let listed = live.env.ok("deletions -o json").await.stdout;
            let listed: Value = serde_json::from_str(&listed).unwrap();
            let pvcs = listed["deletions"]
                .as_array()
                .unwrap()
                .iter()
                .map(|it| &it["pvc"]);
            assert_eq!(pvcs.collect::<Vec<_>>(), ["data"; 2]);
        })
        .await;
    }
}

/// PVC `data` is missing. PVC `posts` was created again, so it needs a decision.
async fn missing_and_recreated_pvc() -> TestEnv {
    let env = TestEnv::unprotected(&["shop"], &["data"]).await;
    env.add_application("shop", "blog", &["posts"]).await;
    env.ok("protect --all --yes").await;
    for pvc in ["data", "posts"] {
        env.delete(&format!("persistentvolumeclaims/{pvc}"));
    }
    env.settle().await;
    env.add_application("shop", "blog", &["posts"]).await;
    env
}

#[tokio::test(start_paused = true)]
async fn recovery_that_leaves_a_decision_open_is_partial_unless_it_restored_nothing() {
    let env = missing_and_recreated_pvc().await;
    with_tasks(env, async |live| {
        for state in ["Partial", "Failed"] {
            live.act("restore?ns=shop&all=1", "").await;
            let page = live.expect_state("2m", state).await;
            assert!(page.contains("1 restored"), "{page}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn open_confirmation_outlasts_another_action() {
    let env = TestEnv::protected().await;
    env.add_application("shop", "blog", &["posts"]).await;
    with_tasks(env, async |live| {
        let rollback = format!("rollback?{}", live.source());
        live.env.ok("protect posts").await;
        live.act(&rollback, "check=yes").await;
        live.expect_state("1m", "Waiting").await;
        live.act("backup?ns=shop&source=posts&pvc=posts", "").await;
        assert!(
            live.expect_state("1m", "Succeeded")
                .await
                .contains("name=\"confirm\"")
        );

        live.act(&rollback, "confirm=yes").await;
        assert!(
            !live
                .expect_state("5m", "Succeeded")
                .await
                .contains("name=\"confirm\"")
        );
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn restore_whose_api_server_is_lost_has_an_unknown_result() {
    let env = TestEnv::protected().await;
    env.set_fault(Op::Restore, Fault::Stall);
    with_tasks(env, async |live| {
        live.act(&format!("restore?{}", live.source()), "to=copy").await;
        live.expect_state("10s", "Running").await;
        live.env.fail_requests("restores");
        live.env.advance("10s").await;
        assert!(live.expect_state("6m", "Unknown").await.contains("To cancel it"));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn comparison_prefers_an_ordinary_backup_and_names_a_safety_backup() {
    let env = TestEnv::protected().await;
    let first = env.names("snapshots").remove(0);
    env.ok("rollback wiki --yes").await;
    env.ok("backup wiki --name last").await;
    browsing::simulate_sessions(&env);
    with_tasks(env, async |live| {
        let selected = format!("{first}\" selected>");
        live.expect(
            "diff?ns=shop&source=snapshot/last",
            200,
            &[&selected, "(safety backup)"],
        )
        .await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn search_for_a_name_that_looks_like_a_flag_prints_a_command_for_the_same_search() {
    let env = TestEnv::protected().await;
    browsing::simulate_sessions(&env);
    with_tasks(env, async |live| {
        live.expect(
            &format!("find?{}&q=-rf", live.source()),
            200,
            &["-n shop -- -rf<"],
        )
        .await;
    })
    .await;
}
