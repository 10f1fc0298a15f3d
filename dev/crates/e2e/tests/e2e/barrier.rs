//! Keeps a script in a container at a known point until the test lets it continue.

use anyhow::Result;
use holdfast_e2e::{Scenario, eventually};

/// Shell commands that block until [`release`]. Every pod has its own writable `/dev/shm`.
pub const WAIT: &str = "touch /dev/shm/barrier; while test -e /dev/shm/barrier; do sleep 0.2; done";

/// Waits until a script is blocked in [`WAIT`]. `target` is an argument of `kubectl exec`, such as `deployment/app`.
pub async fn reached(scenario: &Scenario, target: &str) -> Result<()> {
    let description = format!("{target} to reach the barrier");
    let check = format!("exec {target} -- test -e /dev/shm/barrier");
    eventually(&description, || scenario.kubectl(&check)).await?;
    Ok(())
}

/// Waits as [`reached`] does, and then lets the script continue.
pub async fn release(scenario: &Scenario, target: &str) -> Result<()> {
    reached(scenario, target).await?;

    // A container that exits after the barrier can kill `rm` before that has exited.
    let remove = format!("exec {target} -- rm /dev/shm/barrier || test $? = 137");
    scenario.kubectl(&remove).await?;
    Ok(())
}
