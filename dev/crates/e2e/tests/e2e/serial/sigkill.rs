//! Kills the operator's leader in each phase of a mass deletion, and checks that the deletions stay held
//! until approved and then complete without concurrent Jobs.
//!
//! Each phase must be hit once, or three times in the full tier. Kill times come from a printed seed, which
//! `HOLDFAST_KILL_SEED` sets.

use anyhow::{Context, Result, bail, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_api::{Snapshot, conditions};
use holdfast_e2e::jobs::Watch;
use holdfast_e2e::kill::{self, KillMethod, Leader, Leaders};
use holdfast_e2e::progress::{State, Wave};
use holdfast_e2e::scenario::{Scenario, approve_command, shell};
use holdfast_e2e::seed::CONCURRENCY;
use holdfast_e2e::{Lab, Poll, TIMEOUT, tier, until};
use kube::api::{Api, DeleteParams};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const MEMBERS: usize = 150;
const MAX_ROUNDS: usize = 6;

/// The phases of a mass deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Marking,
    Assigning,
    JobRunning,
    RemovingFinalizers,
}

impl Phase {
    const ALL: [Self; 4] = [
        Self::Marking,
        Self::Assigning,
        Self::JobRunning,
        Self::RemovingFinalizers,
    ];

    /// Returns the deletion phase that is in progress, if any.
    fn from_state(state: &State) -> Option<Self> {
        let some = |n: usize| n > 0 && n < state.members;
        if state.alive > 0 {
            Some(Self::JobRunning)
        } else if state.ended > 0 && (some(state.left) || some(state.recorded)) {
            Some(Self::RemovingFinalizers)
        } else if state.ended == 0 && some(state.claimed) && state.left == state.members {
            Some(Self::Assigning)
        } else if state.claimed == 0 && some(state.held) {
            Some(Self::Marking)
        } else {
            None
        }
    }

    /// Progress through this phase, from 0 to 1.
    fn part(self, state: &State) -> f64 {
        let done = match self {
            Self::Marking => state.held,
            Self::Assigning => state.claimed,
            Self::JobRunning => return 1.0,
            Self::RemovingFinalizers => state.members - state.left,
        };
        done as f64 / state.members as f64
    }
}

/// A splitmix64 generator.
struct Rng(u64);

impl Rng {
    /// Between 0 and 1.
    fn roll(&mut self) -> f64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) >> 11) as f64 / (1u64 << 53) as f64
    }
}

struct Run {
    lab: Lab,
    scenario: Scenario,
    jobs: Watch,
    leaders: Leaders,
    rng: Rng,
    hits: BTreeMap<Phase, usize>,
    kills: usize,
    /// The leader that was killed last.
    killed: Option<Leader>,
}

impl Run {
    /// Kills the leader at a random point of `phase` and records the phase actually hit.
    async fn kill_during(&mut self, wave: &Wave, phase: Phase) -> Result<()> {
        self.leaders.other_than(self.killed.as_ref()).await?;
        let roll = self.rng.roll();
        let started = Instant::now();
        loop {
            let state = wave.seen(&self.jobs);
            if Phase::from_state(&state) == Some(phase) && phase.part(&state) >= 0.1 + 0.6 * roll {
                break;
            }
            let missed = state.left == 0 || (phase == Phase::Marking && state.held == state.members);
            if missed || started.elapsed() > Duration::from_secs(120) {
                println!("  {phase:?} ended before the leader was killed: {state:?}");
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        if phase == Phase::JobRunning {
            tokio::time::sleep(Duration::from_secs_f64(roll * 1.5)).await;
        }
        // On a busy node, the short Lease can also change hands without a kill.
        let leader = self.leaders.other_than(self.killed.as_ref()).await?;
        let method = self.kill(&leader).await?;
        self.killed = Some(leader);
        let after = wave.live(&self.jobs).await?;
        let hit = Phase::from_state(&after);
        self.kills += 1;
        println!(
            "  kill {:>2} ({}) meant {phase:?}, hit {}: {after:?}",
            self.kills,
            match method {
                KillMethod::Sigkill => "SIGKILL",
                KillMethod::PodDeleted => "pod deleted without grace",
            },
            hit.map_or_else(|| "nothing".to_owned(), |p| format!("{p:?}")),
        );
        if let Some(hit) = hit {
            *self.hits.entry(hit).or_default() += 1;
        }
        Ok(())
    }

    async fn kill(&self, leader: &Leader) -> Result<KillMethod> {
        let method = leader.kill(&self.lab).await?;
        let lab = self.lab.clone();
        let leader = leader.clone();
        tokio::spawn(async move { leader.replace(&lab).await });
        Ok(method)
    }

    async fn round(&mut self, n: usize) -> Result<()> {
        let name = format!("wave-{n}");
        let before = self.scenario.count().await?;
        let (_, members) = self.scenario.seeded(&name, "Retain", MEMBERS).await?;
        kill::rolled_out(&self.lab).await?;
        let uids = members.iter().map(|m| m.uid.clone()).collect();
        let wave = Wave::follow(&self.lab, &self.scenario.namespace, uids);
        println!("round {n}: {MEMBERS} Snapshots are deleted");
        let api: Api<Snapshot> = self.lab.api(&self.scenario.namespace);
        let api = &api;
        stream::iter(&members)
            .map(|m| async move { api.delete(&m.name, &DeleteParams::default()).await.map(drop) })
            .buffer_unordered(CONCURRENCY)
            .try_collect::<Vec<()>>()
            .await?;
        self.kill_during(&wave, Phase::Marking).await?;
        let all = format!("{MEMBERS} held");
        let reported = self
            .scenario
            .repository_condition(conditions::MASS_DELETION_HELD, |c| {
                c.status == "True" && c.message.contains(&all)
            })
            .await?;
        self.scenario.held(&members).await?;
        // Outlast the batch window, after which a delete Job would exist.
        tokio::time::sleep(self.lab.timers.batch_window + Duration::from_secs(2)).await;
        let state = wave.live(&self.jobs).await?;
        ensure!(
            state.held == MEMBERS && state.claimed == 0 && state.alive + state.ended == 0,
            "not held before approval: {state:?}"
        );
        kill::rolled_out(&self.lab).await?;
        shell(
            &self.lab,
            &approve_command(&reported.message)?,
            self.lab.kubeconfig.parent(),
        )
        .await?;
        for phase in [Phase::Assigning, Phase::JobRunning, Phase::RemovingFinalizers] {
            self.kill_during(&wave, phase).await?;
        }
        until("the wave to drain", TIMEOUT, || async {
            let state = wave.seen(&self.jobs);
            let done = state.left == 0 && state.alive + state.ended == 0;
            Ok(if done {
                Poll::Ready(())
            } else {
                Poll::Pending(format!("{state:?}"))
            })
        })
        .await?;
        let after = self.scenario.count().await?;
        ensure!(
            after == before,
            "the repository held {before} snapshots before the wave and {after} after it"
        );
        ensure!(
            self.jobs.peak() <= 1,
            "{} delete Jobs ran concurrently",
            self.jobs.peak()
        );
        println!("round {n}: drained, the repository is back at {after} snapshots");
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow, needs cluster, restic"]
async fn leader_kills_do_not_change_the_outcome() -> Result<()> {
    let lab = Lab::for_test().await?;
    let seed = match std::env::var("HOLDFAST_KILL_SEED") {
        Ok(text) => text.parse().context("HOLDFAST_KILL_SEED is no number")?,
        Err(_) => u64::try_from(jiff::Timestamp::now().as_millisecond()).unwrap_or(1),
    };
    println!("seed: HOLDFAST_KILL_SEED={seed}");
    let short = [
        ("KOPIUR_LEASE_DURATION_SECONDS", "4"),
        ("KOPIUR_RENEW_DEADLINE_SECONDS", "3"),
        ("KOPIUR_RENEW_PERIOD_SECONDS", "1"),
        ("KOPIUR_RETRY_PERIOD_SECONDS", "1"),
    ]
    .map(|(name, value)| (name.to_owned(), Some(value.to_owned())));
    let before = kill::operator_environment(&lab, &short).await?;
    let outcome = kills(&lab, seed).await;
    kill::operator_environment(&lab, &before).await?;
    outcome
}

async fn kills(lab: &Lab, seed: u64) -> Result<()> {
    let scenario = Scenario::with_repository(lab, "kills", None).await?;
    // These Snapshots must survive.
    scenario.seeded("stays", "Retain", 20).await?;
    let mut run = Run {
        lab: lab.clone(),
        jobs: Watch::start(&lab.client, &scenario.namespace).await?,
        leaders: Leaders::start(lab),
        scenario,
        rng: Rng(seed),
        hits: BTreeMap::new(),
        kills: 0,
        killed: None,
    };
    let needed = tier::size(1, 3);
    let enough = |run: &Run| {
        Phase::ALL
            .iter()
            .all(|p| run.hits.get(p).is_some_and(|n| *n >= needed))
    };
    for n in 1..=MAX_ROUNDS {
        if enough(&run) {
            break;
        }
        run.round(n).await?;
    }
    println!("{} kills: {:?}", run.kills, run.hits);
    if !enough(&run) {
        bail!(
            "not every phase was hit {needed} times in {MAX_ROUNDS} rounds: {:?}",
            run.hits
        );
    }
    ensure!(
        run.scenario.snapshots().await?.len() == 20,
        "unrelated Snapshots were deleted"
    );
    run.scenario.clone().end().await
}
