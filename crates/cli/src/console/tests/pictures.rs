//! The scenes of the screenshots in `docs/`, which `cargo xtask pictures` takes.

use std::path::PathBuf;

use super::*;

/// Saves a page with its assets in the directory `SAVE_CONSOLE_PAGES`, if that is set.
fn save(name: &str, page: &str) {
    if let Some(directory) = std::env::var_os("SAVE_CONSOLE_PAGES").map(PathBuf::from) {
        std::fs::write(directory.join(format!("{name}.html")), page).unwrap();
        std::fs::write(directory.join("console.css"), include_str!("../console.css")).unwrap();
        std::fs::write(directory.join("icon.svg"), include_str!("../icon.svg")).unwrap();
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn deleting_a_schedule_with_four_weeks_of_backups_is_held() {
    let env = TestEnv::new().await;
    env.init("").await;
    env.add_application("shop", "wiki", &["wiki"]).await;
    env.set_files("wiki", &[("v1", 740 << 20)]);
    env.ok("protect deployment/wiki --keep daily=30").await;
    env.put(
        "snapshotschedules/wiki",
        json!({ "spec": { "deletion": { "onScheduleDelete": "Delete" } } }),
    );

    // From noon to the end of the hour in which the schedule runs.
    env.advance("15h").await;
    for _ in 1..28 {
        env.advance("1d").await;
    }
    env.advance("6h").await;
    env.delete_as("alice", "snapshotschedules/wiki");
    env.settle().await;

    let console = Rc::new(Console::new(env.connection(), Vec::new()).await.unwrap());
    let browser = Browser { console, env };
    let deletions = browser.get("deletions?ns=shop").await;

    save("held-deletion", &deletions);
    assert!(
        deletions.contains("holds the deletion of 28 backups") && deletions.contains(">alice<"),
        "{deletions}"
    );
}

#[tokio::test]
async fn versions_of_a_file_are_shown_with_the_changed_lines() {
    let texts = [
        "Open Monday to Friday, 9:00 to 17:00.",
        "Open Monday to Friday, 9:00 to 17:00.\nReturns are free within 30 days.",
        "Open Monday to Saturday, 9:00 to 18:00.",
    ]
    .map(|lines| format!("# Welcome to the shop\n\n{lines}\nOrders over 50 euros ship for free.\n"));

    let (mut found, mut known) = (Vec::new(), Vec::new());
    for (day, text) in (2..).zip(&texts) {
        let backup = Backup {
            id: text.as_str().into(),
            started: format!("2026-01-0{day}T02:10:00Z").parse().unwrap(),
        };
        known.push(data::Readable {
            source: format!("snapshot/wiki-2026010{day}021000"),
            id: backup.id.clone(),
            started: Some(backup.started),
            is_safety_backup: false,
            series: String::new(),
            run: String::new(),
        });
        let file = json!({
            "path": "home.md", "type": "file", "size": text.len(), "mode": 0o644, "uid": 1000, "gid": 1000,
            "modified": format!("2026-01-0{}T16:42:07Z", day - 1), "fingerprint": text,
        });
        found.push((backup, serde_json::from_value::<File>(file).unwrap()));
    }

    let shown = found[2].0.clone();
    let earlier = files::EarlierVersion {
        started: found[1].0.started,
        contents: texts[1].clone().into(),
    };
    let versions = Versions {
        found,
        unreadable: Vec::new(),
    };
    let params = Params {
        method: Method::GET,
        page: "file".to_owned(),
        values: BTreeMap::new(),
        reload: false,
        back: None,
    };
    let heading = json!({ "source": known[2].source, "started": shown.started, "pvc": "wiki", "policy": "wiki", "path": "home.md" });
    let contents = Some(texts[2].clone().into());
    let page = files::file(
        heading,
        &versions,
        &shown,
        &known,
        contents,
        Some(earlier),
        &params,
    );

    let templates = render::environment(Vec::new()).unwrap();
    let shared =
        json!({ "ns": "shop", "cluster_wide": true, "page": "file", "query": {}, "has_actions": false });
    let (_, _, text) = read(render::respond(&templates, StatusCode::OK, page, shared)).await;

    save("console", &text);
    assert!(
        text.contains("3 versions") && text.contains("\"removed\">-Returns are free"),
        "{text}"
    );
}
