//! Keeps two rollbacks from using the same workload or PVC, with one Lease for each.
//!
//! A running rollback renews its Leases. A Lease that does not change for [`LEASE_DURATION`] belongs to a command that
//! has died, and is taken over. As in Kubernetes' leader election, no clocks are compared.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use http::StatusCode;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::{DeleteParams, PostParams, Preconditions};
use kube::{Api, ResourceExt as _};
use tokio::time::{sleep, timeout};

use crate::client::clock;
use crate::client::connect::{Connection, scoped};
use crate::client::wait::Wait;
use crate::client::{MANAGER, objects};
use crate::rollbacks::lease::{LEASE_DURATION, lease_name};
use crate::rollbacks::workload::Workload;
use crate::terminal::transcript::tell;

/// How often a rollback renews a Lease within its duration.
const RENEWALS: u64 = 10;
const RENEW_INTERVAL: Duration = Duration::from_millis(LEASE_DURATION.as_millis() as u64 / RENEWALS);

/// The error of a rollback that was paused or disconnected for so long that another one has replaced it.
#[derive(Debug)]
pub struct Superseded;

impl fmt::Display for Superseded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "another rollback has taken over, because this one was paused or disconnected. This command changes \
             nothing more: see the output of the other one",
        )
    }
}

impl std::error::Error for Superseded {}

/// The Leases of one rollback.
#[derive(Clone)]
pub struct Lock {
    connection: Connection,
    holder: String,
    /// The locked object as `kind/name`, by the name of its Lease. All rollbacks acquire in this order, so one wins.
    objects: BTreeMap<String, String>,
    /// The Leases of dead rollbacks, by name.
    expired: BTreeMap<String, Lease>,
    acquired: Vec<String>,
}

impl Lock {
    /// Checks that no running rollback has one of the workloads or PVCs. Changes nothing, and takes up to
    /// [`LEASE_DURATION`].
    pub async fn check(
        connection: &Connection,
        holder: &str,
        workloads: &[Workload],
        pvcs: &[&str],
    ) -> Result<Self> {
        let pvc_titles = pvcs.iter().map(|pvc| format!("pvc/{pvc}"));
        let titles = workloads.iter().map(Workload::title).chain(pvc_titles);
        let mut lock = Self {
            connection: connection.clone(),
            holder: holder.to_owned(),
            objects: titles.map(|title| (lease_name(&title), title)).collect(),
            expired: BTreeMap::new(),
            acquired: Vec::new(),
        };

        lock.expired = lock.wait_for_expiry().await?;
        Ok(lock)
    }

    /// Returns the Leases that do not change for [`LEASE_DURATION`]. Fails as soon as one is renewed or created.
    async fn wait_for_expiry(&self) -> Result<BTreeMap<String, Lease>> {
        let mut unchanged = self.read().await?;
        if !unchanged.is_empty() {
            tell!("Checking whether an earlier rollback is still running.");
        }

        let wait = Wait::until(None).every(RENEW_INTERVAL);
        // The time is counted in reads, because a running rollback cannot renew during an outage of the API server.
        for _ in 0..RENEWALS {
            if unchanged.is_empty() {
                break;
            }
            let current = wait.next(async || self.read().await).await?;
            for (name, lease) in &current {
                if unchanged.get(name) != Some(lease) {
                    return Err(self.refusal(name));
                }
            }
            unchanged = current;
        }
        Ok(unchanged)
    }

    /// Fails if another rollback has started since [`Self::check`]. Call [`Self::release`] in either case.
    pub async fn acquire(&mut self) -> Result<()> {
        for name in self.objects.keys() {
            let written = match self.expired.get(name) {
                Some(expired) => self.replace(expired.clone()).await,
                None => {
                    let lease = Lease {
                        metadata: objects::metadata(&self.connection.namespace, name),
                        spec: Some(self.spec()),
                    };
                    self.api().create(&post_params(), &lease).await
                }
            };

            match written {
                Ok(_) => self.acquired.push(name.clone()),
                Err(kube::Error::Api(status)) if status.code == StatusCode::CONFLICT => {
                    return Err(self.refusal(name));
                }
                Err(error) => return Err(self.failed("create", error)),
            }
        }
        Ok(())
    }

    /// Proves that this rollback still has the lock. Call it before each change.
    ///
    /// # Errors
    /// [`Superseded`] if it has not, or the error of a request.
    pub async fn renew(&self) -> Result<()> {
        for name in &self.acquired {
            loop {
                let Some(lease) = self.read_if_held(name).await? else {
                    bail!(Superseded);
                };
                match self.replace(lease).await {
                    Ok(_) => break,
                    // `keep_alive` renews at the same time.
                    Err(kube::Error::Api(status)) if status.code == StatusCode::CONFLICT => {}
                    Err(error) => return Err(self.failed("update", error)),
                }
            }
        }
        Ok(())
    }

    /// Renews the Leases, also through an outage of the API server. Returns only if the lock is lost.
    pub async fn keep_alive(&self) -> anyhow::Error {
        loop {
            sleep(RENEW_INTERVAL).await;
            if let Ok(Err(error)) = timeout(LEASE_DURATION / 2, self.renew()).await
                && error.is::<Superseded>()
            {
                return error;
            }
        }
    }

    /// Deletes the Leases that this rollback still has. Errors are ignored, because a remaining Lease expires.
    pub async fn release(self) {
        for name in &self.acquired {
            if let Ok(Some(lease)) = self.read_if_held(name).await {
                let params = DeleteParams::default().preconditions(Preconditions {
                    resource_version: lease.resource_version(),
                    uid: None,
                });
                let _ = self.api().delete(name, &params).await;
            }
        }
    }

    async fn read(&self) -> Result<BTreeMap<String, Lease>> {
        let mut found = BTreeMap::new();
        for name in self.objects.keys() {
            if let Some(lease) = objects::find(&self.connection, name).await? {
                found.insert(name.clone(), lease);
            }
        }
        Ok(found)
    }

    async fn read_if_held(&self, name: &str) -> Result<Option<Lease>> {
        let lease = objects::find::<Lease>(&self.connection, name).await?;
        Ok(lease.filter(|lease| {
            let holder = lease
                .spec
                .as_ref()
                .and_then(|spec| spec.holder_identity.as_deref());
            holder == Some(&self.holder)
        }))
    }

    /// Conflicts if the Lease has changed since it was read.
    async fn replace(&self, mut lease: Lease) -> kube::Result<Lease> {
        lease.spec = Some(self.spec());
        self.api()
            .replace(&lease.name_any(), &post_params(), &lease)
            .await
    }

    fn spec(&self) -> LeaseSpec {
        LeaseSpec {
            holder_identity: Some(self.holder.clone()),
            lease_duration_seconds: LEASE_DURATION.as_secs().try_into().ok(),
            renew_time: Some(MicroTime(clock::now())),
            ..LeaseSpec::default()
        }
    }

    fn api(&self) -> Api<Lease> {
        scoped(&self.connection, Some(&self.connection.namespace))
    }

    fn refusal(&self, name: &str) -> anyhow::Error {
        anyhow!(
            "another rollback of {} is running. Nothing was changed: wait for that command to end, or interrupt it",
            self.objects[name]
        )
    }

    fn failed(&self, verb: &str, error: kube::Error) -> anyhow::Error {
        objects::failed(verb, "leases", Some(&self.connection.namespace), error)
    }
}

fn post_params() -> PostParams {
    PostParams {
        dry_run: false,
        field_manager: Some(MANAGER.to_owned()),
    }
}
