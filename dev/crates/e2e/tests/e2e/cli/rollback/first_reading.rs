//! Tests that a rollback reads a volume before it stops the application.

use anyhow::Result;

use super::{App, ROLL_BACK};

/// The cluster's volumes must be on ext4, XFS or btrfs.
#[tokio::test]
#[ignore = "slow, needs kopia, cluster, local-cluster"]
async fn safety_backup_reads_only_what_the_application_wrote_after_the_first_reading() -> Result<()> {
    let app = App::new("first-reading", &["wiki"]).await?;
    let photos = "for n in 1 2 3 4; do head -c 20000000 /dev/urandom > wiki/photo$n; done";
    app.exec(&format!("{photos}; echo old > wiki/page")).await?;
    app.back_up().await?;

    // Every ctime is new, as after a restart with `fsGroup`. The application writes until it is stopped.
    let writer = "while true; do echo new > wiki/page.tmp; mv wiki/page.tmp wiki/page; sleep 1; done";
    let sums = app
        .exec(&format!(
            "chmod u+r wiki/photo*; ({writer}) > /dev/null 2>&1 & md5sum wiki/photo*"
        ))
        .await?;
    let output = app
        .tenant
        .expect(ROLL_BACK, 0, "while the application still runs")
        .await?;
    assert_eq!(
        app.exec("cat wiki/page; md5sum wiki/photo*").await?,
        format!("old\n{sums}")
    );

    let unchanged = "-o jsonpath='{.items[*].status.stats.filesUnchanged}'";
    let safety = format!("get kopiasnap -l {} {unchanged}", holdfast_api::names::ROLLBACK);
    assert_eq!(app.kubectl(&safety).await?, "4");

    app.undo(&output, "To undo").await?;
    assert_eq!(
        app.exec("cat wiki/page; md5sum wiki/photo*").await?,
        format!("new\n{sums}")
    );
    app.scenario.end().await
}
