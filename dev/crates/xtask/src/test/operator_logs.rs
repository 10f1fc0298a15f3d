//! Copies the operator's logs to files while scenarios run. The kubelet deletes a pod's log with the pod, and many
//! scenarios replace the operator's pods.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Context as _, Result};

use crate::deploy::NAMESPACE;
use crate::progress::print_line;

/// Prints a pod's name and, once its container has started, the number of restarts and the container's ID.
const CONTAINER: &str = r#"--output=jsonpath={.metadata.name} {.status.containerStatuses[0].restartCount} {.status.containerStatuses[0].containerID}{"\n"}"#;

/// A process that is killed when it is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Calls `run`, and meanwhile writes the log of each operator container to `POD.RESTARTS.log` in `directory`.
pub fn record<T>(directory: &Path, kubectl: impl Fn() -> Command + Send, run: impl FnOnce() -> T) -> T {
    let (running, ended) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            if let Err(error) = follow(directory, kubectl, &ended) {
                print_line(format!("cannot record the operator's logs: {error:#}"));
            }
        });
        let _running = running;
        run()
    })
}

fn follow(directory: &Path, kubectl: impl Fn() -> Command, ended: &mpsc::Receiver<()>) -> Result<()> {
    if directory.exists() {
        fs::remove_dir_all(directory)?;
    }
    fs::create_dir_all(directory)?;

    let (sender, events) = mpsc::channel();
    let mut watch = watch_pods(kubectl(), sender.clone())?;
    let mut followed = BTreeSet::new();
    let mut followers = Vec::new();

    while ended.recv_timeout(Duration::from_millis(500)) == Err(RecvTimeoutError::Timeout) {
        // The API server ends every watch within an hour.
        if watch.0.try_wait()?.is_some() {
            watch = watch_pods(kubectl(), sender.clone())?;
        }

        for event in events.try_iter() {
            if let [pod, restarts, id] = event.split_whitespace().collect::<Vec<_>>()[..]
                && followed.insert(id.to_owned())
            {
                let file = File::create(directory.join(format!("{pod}.{restarts}.log")))?;
                let mut logs = kubectl();
                logs.args(["logs", "--follow", "--namespace", NAMESPACE, pod]);
                followers.push(Process(logs.stderr(file.try_clone()?).stdout(file).spawn()?));
            }
        }
    }
    Ok(())
}

/// Sends a line of [`CONTAINER`] for each change of an operator pod.
fn watch_pods(mut kubectl: Command, events: mpsc::Sender<String>) -> Result<Process> {
    kubectl
        .args(["get", "pods", "--watch", "--namespace", NAMESPACE, CONTAINER])
        .arg("--selector=app.kubernetes.io/component=operator");
    let mut watch = Process(kubectl.stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?);

    let output = BufReader::new(watch.0.stdout.take().context("kubectl has no output")?);
    std::thread::spawn(move || {
        output
            .lines()
            .map_while(Result::ok)
            .try_for_each(|line| events.send(line))
    });
    Ok(watch)
}
