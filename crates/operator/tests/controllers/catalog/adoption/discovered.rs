//! Tests that user edits to a discovered Snapshot are carried over when a policy adopts it.

use super::*;

const SKIP: &str = "kopiur.home-operations.com/skip-snapshot-cleanup";

#[tokio::test]
async fn concurrent_edit_is_inherited_before_retention_resumes() {
    let fixture = Fixture::new(10);
    let all = listing(2);
    fixture.scanned(&all).await;
    fixture.adopter(json!({ "defaultDeletionPolicy": "Delete" }));
    // Edit after the decision and before the discovered objects are deleted.
    let mut edited = false;
    fixture.server.on_write(move |write, objects| {
        if write.method == Method::POST && write.path == SNAPSHOTS && !edited {
            edited = true;
            let rows = objects
                .by_path
                .iter()
                .filter(|(path, _)| path.starts_with(SNAPSHOTS));
            let rows: Vec<String> = rows.map(|(path, _)| path.clone()).collect();
            for path in rows {
                objects.edit(&path, |row| {
                    row["spec"]["pin"] = json!(true);
                    row["metadata"]["annotations"][SKIP] = json!("");
                });
            }
        }
        None
    });
    fixture.scanned(&all).await;
    assert_eq!(fixture.of_origin("adopted").len(), 2);
    assert_eq!(fixture.of_origin("discovered").len(), 2, "they were edited");
    let in_progress_since =
        |fixture: &Fixture| fixture.get_adopter()["status"]["adoption"]["inProgressSince"].clone();
    assert!(in_progress_since(&fixture).is_string(), "retention waits");
    // Deliver the watch events.
    for (path, _) in fixture.server.under(SNAPSHOTS) {
        fixture.server.edit(&path, |_| {});
    }
    fixture.scanned(&all).await;
    assert!(fixture.of_origin("discovered").is_empty());
    let kept = (json!("Retain"), json!(true));
    assert_eq!(fixture.adopted_settings(), [kept.clone(), kept]);
    assert!(in_progress_since(&fixture).is_null());
}
