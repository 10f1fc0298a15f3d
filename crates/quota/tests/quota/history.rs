//! Tests that published backup usage matches an independent count after random operations and operator
//! restarts.

use super::fixture::{COUNT, SIZE};
use super::operator::Tenant;
use holdfast_quota_core::amount;
use kube::api::DeleteParams;
use serde_json::json;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// A xorshift generator; the test prints its seed.
struct Rng(u64);

impl Rng {
    fn below(&mut self, bound: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        usize::try_from(self.0 % u64::try_from(bound).expect("few")).expect("fits")
    }
}

/// The model charges each URI once, at the largest size ever reported for it.
#[tokio::test]
#[ignore = "slow, needs control-plane"]
async fn usage_matches_recount_after_random_history() {
    use std::hash::{BuildHasher, Hasher, RandomState};
    let tenant = Tenant::exclusive("history").await;
    tenant.quota().await;
    let seed = std::env::var("PROPTEST_RNG_SEED").map_or_else(
        |_| RandomState::new().build_hasher().finish(),
        |seed| seed.parse().expect("a number"),
    ) | 1;
    println!("seed {seed}");
    let mut rng = Rng(seed);
    let mut live: BTreeMap<String, usize> = BTreeMap::new();
    let mut charged: BTreeMap<usize, i64> = BTreeMap::new();
    let mut jobs = 0;
    let mut stopped = false;
    let mut restarts = 0;
    for step in 0..150 {
        match rng.below(12) {
            0..=4 => {
                let name = format!("backup-{}", rng.below(12));
                if let Entry::Vacant(free) = live.entry(name.clone()) {
                    let address = rng.below(8);
                    let size = i64::try_from(rng.below(50)).expect("small") + 1;
                    let uri = tenant.uri(&format!("address-{address}"));
                    tenant
                        .backup(&name, super::operator::ETCD, Some(&uri), Some(size << 20))
                        .await;
                    free.insert(address);
                    let largest = charged.entry(address).or_insert(size);
                    *largest = size.max(*largest);
                }
            }
            5..=7 => {
                let names: Vec<String> = live.keys().cloned().collect();
                if !names.is_empty() {
                    let name = &names[rng.below(names.len())];
                    // A Backup created and deleted while the operator is down cannot be counted.
                    if !stopped {
                        tenant.until_recorded(name).await;
                        tenant.delete_backup(name).await;
                        live.remove(name);
                    }
                }
            }
            8 | 9 => {
                jobs += 1;
                let name = format!("job-{jobs}");
                tenant.job(&name).await;
                match rng.below(3) {
                    0 => tenant.job_status(&name, json!({ "phase": "Failed" })).await,
                    1 => drop(
                        tenant
                            .jobs()
                            .delete(&name, &DeleteParams::default())
                            .await
                            .expect("deleted"),
                    ),
                    _ => tenant.job_status(&name, json!({ "phase": "Running" })).await,
                }
            }
            _ => {
                if stopped {
                    tenant.operator.start();
                } else {
                    tenant.operator.stop();
                    restarts += 1;
                }
                stopped = !stopped;
            }
        }
        if step % 50 == 49 && !stopped {
            check(&tenant, &charged).await;
        }
    }
    if stopped {
        tenant.operator.start();
    }
    check(&tenant, &charged).await;
    println!(
        "150 steps, {} addresses, {jobs} jobs, {restarts} restarts",
        charged.len()
    );
    tenant.end().await;
}

async fn settle(tenant: &Tenant) {
    let ctx = tenant.operator.ctx();
    tenant
        .fixture
        .until("everything to be recorded", async || {
            ctx.cache.is_complete() && ctx.backlog.has_resynced() && ctx.backlog.is_empty()
        })
        .await;
}

async fn check(tenant: &Tenant, charged: &BTreeMap<usize, i64>) {
    let size = amount::bytes(charged.values().sum::<i64>() << 20);
    let expected = [(SIZE, size.as_str()), (COUNT, &charged.len().to_string())];
    tenant.fixture.until_used("cap", &expected).await;
    settle(tenant).await;
    tenant.assert_recount().await;
}
