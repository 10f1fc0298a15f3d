//! State shared by the demo's steps: the cluster, a watch on delete Jobs, progress output and the summary
//! table.

use std::borrow::Cow;
use std::future::Future;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use comfy_table::{CellAlignment, Table, presets};
use holdfast_api::names;
use holdfast_api::snapshot::Snapshot;
use holdfast_e2e::jobs::Watch;
use holdfast_e2e::{Lab, Poll, count, until_every};
use kube::api::{Api, ListParams};

use crate::progress::{Step, print_line, seconds};

/// Name of the Repository and its PVC.
pub const VAULT: &str = "vault";
/// The Secret with its password.
pub const SECRET: &str = "vault-password";

/// The current progress step, if any.
#[derive(Clone, Default)]
pub struct Progress(Arc<Mutex<Option<Step>>>);

impl Progress {
    /// Sets the current step's status text.
    pub fn note(&self, note: &str) {
        if let Some(step) = self.lock().as_ref() {
            step.note(note);
        }
    }

    /// Shows `name` as progress while awaiting `work`.
    pub async fn during<T>(&self, name: &str, work: impl Future<Output = Result<T>>) -> Result<T> {
        let step = Step::start(format!("   {name}"));
        drop(self.lock().replace(step));
        let outcome = work.await;
        drop(self.lock().take());
        outcome
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Option<Step>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A line of the final table.
pub struct Row {
    pub label: Cow<'static, str>,
    /// Snapshot objects involved.
    pub objects: usize,
    /// Jobs created for it.
    pub jobs: String,
    /// Peak number of concurrent Jobs.
    pub peak: String,
    pub took: Duration,
    /// Snapshots in the repository before.
    pub before: u64,
    /// Snapshots in the repository afterwards.
    pub after: u64,
}

/// State shared by the steps.
pub struct Stage {
    /// The cluster.
    pub lab: Lab,
    /// The demo's namespace.
    pub namespace: String,
    /// Records every delete Job.
    pub watch: Watch,
    /// Directory of the local cluster's kubectl.
    pub kubectl: Option<PathBuf>,
    /// Objects of each set.
    pub objects: usize,
    /// Snapshots on the repository's volume when counted last.
    pub counted: u64,
    progress: Progress,
    rows: Vec<Row>,
    started: Instant,
}

impl Stage {
    /// An empty namespace, watched.
    pub async fn new(
        lab: Lab,
        namespace: &str,
        progress: Progress,
        kubectl: Option<PathBuf>,
        objects: usize,
    ) -> Result<Self> {
        lab.create(holdfast_e2e::objects::namespace(namespace, "demo"))
            .await?;
        let watch = Watch::start(&lab.client, namespace).await?;
        Ok(Self {
            lab,
            namespace: namespace.to_owned(),
            watch,
            kubectl,
            objects,
            counted: 0,
            progress,
            rows: Vec::new(),
            started: Instant::now(),
        })
    }

    /// Shows `name` as progress while awaiting `work`.
    pub async fn during<T>(&self, name: &str, work: impl Future<Output = Result<T>>) -> Result<T> {
        self.progress.during(name, work).await
    }

    /// How many snapshots the repository's volume holds.
    pub async fn count(&mut self) -> Result<u64> {
        let work = count::files(&self.lab, &self.namespace, VAULT);
        let progress = "counting the snapshots on the repository's volume";
        self.counted = self.during(progress, work).await?;
        Ok(self.counted)
    }

    /// The snapshot count according to a catalog scan.
    pub async fn scan(&self) -> Result<u64> {
        let work = count::scan(&self.lab, &self.namespace, VAULT);
        self.during("running a catalog scan", work).await
    }

    /// Counts on the volume and by scan, and checks that both agree.
    pub async fn count_both(&mut self) -> Result<u64> {
        let files = self.count().await?;
        let scan = self.scan().await?;
        ensure!(
            files == scan,
            "the repository's volume holds {files} snapshots, the operator's listing {scan}"
        );
        Ok(files)
    }

    /// Adds a line to the final table.
    pub fn row(&mut self, row: Row) {
        self.rows.push(row);
    }

    /// Runs the final checks and prints the summary.
    pub async fn close(mut self) -> Result<()> {
        let last = self.count_both().await?;
        let rows = rediscovered(&self.lab, &self.namespace, self.objects);
        let rows = self
            .during("waiting for retained snapshots to be discovered", rows)
            .await?;
        print_line(format!(
            "\n   A catalog scan recreated {rows} Snapshot objects (origin: discovered) for the data \
             retained in step b. Deleting these objects never deletes data."
        ));
        ensure!(
            self.watch.peak() <= 1,
            "{} delete Jobs ran concurrently on the repository",
            self.watch.peak()
        );
        let mut table = Table::new();
        table.load_style(presets::UTF8_FULL_CONDENSED);
        table.set_header([
            "step",
            "objects",
            "Jobs created",
            "max concurrent",
            "seconds",
            "snapshots before",
            "after",
        ]);
        for row in &self.rows {
            table.add_row([
                row.label.to_string(),
                row.objects.to_string(),
                row.jobs.clone(),
                row.peak.clone(),
                format!("{:.0}", row.took.as_secs_f64()),
                row.before.to_string(),
                row.after.to_string(),
            ]);
        }
        for column in table.column_iter_mut().skip(1) {
            column.set_cell_alignment(CellAlignment::Right);
        }
        print_line(format!("\n{table}"));
        let again = match self.watch.interruptions() {
            0 => String::new(),
            n => format!("; the watch on Jobs had to start again {n} times"),
        };
        print_line(format!(
            "   The repository ends with {last} snapshots, confirmed on its volume and by a catalog \
             scan. {} delete Jobs ran, never concurrently{again}. Part 1 took {}.",
            self.watch.all().len(),
            seconds(self.started.elapsed())
        ));
        Ok(())
    }
}

/// Waits until the catalog shows everything that was kept in step b, and nothing else.
async fn rediscovered(lab: &Lab, namespace: &str, total: usize) -> Result<usize> {
    let api: Api<Snapshot> = lab.api(namespace);
    let rows = ListParams::default().labels(&format!("{}=discovered", names::ORIGIN_LABEL));
    let label = "retained snapshots to be discovered";
    until_every(
        Duration::from_secs(1),
        label,
        Duration::from_secs(120),
        || async {
            let existing = api.list_metadata(&rows).await?.items.len();
            lab.note(format!("{existing} of {total}"));
            Ok(if existing == total {
                Poll::Ready(existing)
            } else {
                Poll::Pending(format!(
                    "{existing} Snapshots with origin discovered, {total} were kept"
                ))
            })
        },
    )
    .await
}
