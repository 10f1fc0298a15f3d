//! State of the deletion model: API objects, repository contents, Jobs and operator processes, all small and
//! `Copy`.
//!
//! A resourceVersion is modeled as a flag on each cached copy that every write clears. One clock tick is 10
//! s.

/// Number of Snapshots (members).
pub const MEMBERS: usize = 4;
/// Number of repository objects.
pub const REPOSITORIES: usize = 2;

/// One bit for each member, repository object or snapshot.
pub type Mask = u8;

/// A Snapshot's repository object: the first for 0 and 1, the second for 2 and 3.
pub fn repository_of(member: usize) -> usize {
    member / 2
}

/// The snapshot a member records: 2 and 3 record the same one.
pub fn snapshot(member: usize) -> usize {
    member.min(2)
}

/// Members 1 and 2 are owned by the schedule.
pub fn owned(member: usize) -> bool {
    matches!(member, 1 | 2)
}

/// Snapshot 1 has `onScheduleDelete: Retain`; Snapshot 2 has Delete.
pub fn keeps_on_cascade(member: usize) -> bool {
    member == 1
}

/// Snapshot 3 has a stale prune annotation.
pub fn has_stale_annotation(member: usize) -> bool {
    member == 3
}

/// The member that records the same snapshot.
pub fn sharer(member: usize) -> Option<usize> {
    match member {
        2 => Some(3),
        3 => Some(2),
        _ => None,
    }
}

pub fn has(mask: Mask, index: usize) -> bool {
    mask >> index & 1 == 1
}

pub fn bit(index: usize) -> Mask {
    1 << index
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Lifecycle {
    Live,
    Deleting(u8),
    Gone,
}

/// A Snapshot object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Object {
    pub lifecycle: Lifecycle,
    pub skip: bool,
    /// Annotated by retention just before its deletion.
    pub pruned: bool,
    /// `DeletionHeld`.
    pub held: bool,
    /// `status.deletion.job`.
    pub assignment: Option<JobName>,
    /// `status.deletion.outcome` confirms that the data is deleted.
    pub confirmed: bool,
    /// `status.deletion.attempts` is not 0.
    pub tried: bool,
    pub next_attempt: u8,
}

impl Object {
    /// The assigned Job confirmed the deletion; only the finalizer remains.
    pub fn done(&self) -> bool {
        self.confirmed && self.assignment.is_some()
    }

    pub fn deleting(&self) -> Option<u8> {
        match self.lifecycle {
            Lifecycle::Deleting(at) => Some(at),
            Lifecycle::Live | Lifecycle::Gone => None,
        }
    }
}

/// Snapshots whose deletion is confirmed and that are no longer in a Job.
pub fn done(objects: &[Object; MEMBERS], in_job: Mask) -> Mask {
    (0..MEMBERS)
        .filter(|&m| objects[m].deleting().is_some() && objects[m].done() && !has(in_job, m))
        .fold(0, |mask, m| mask | bit(m))
}

/// The annotation `allow-mass-deletion`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Annotation {
    Absent,
    Garbage,
    At(u8),
}

/// The record of an acknowledgement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Record {
    pub value: u8,
    pub effective: u8,
    pub seen: u8,
}

/// A repository object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Repository {
    pub threshold: u8,
    pub note: Annotation,
    pub record: Option<Record>,
    pub latest_held_deletion_at: Option<u8>,
    pub backoff: u8,
    /// The last Job whose failure was counted.
    pub counted: u8,
    /// A scan is requested to rediscover retained snapshots.
    pub scan_due: bool,
}

/// The schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Schedule {
    Alive,
    Gone,
    /// Created again under the same name.
    Recreated,
}

/// A Job's name, derived from the confirmed batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct JobName {
    pub repository: u8,
    pub members: Mask,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Phase {
    /// No container has started.
    Waiting,
    Running,
    /// The Snapshots reported as deleted; `None` if there is no result.
    Ended(Option<Mask>),
}

/// A batch Job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Job {
    pub name: JobName,
    /// Snapshots assigned to the Job.
    pub members: Mask,
    /// The Job's UID.
    pub serial: u8,
    pub phase: Phase,
    /// Snapshots whose data was actually absent when the Job finished.
    pub gone: Mask,
    /// Being deleted in the foreground.
    pub terminating: bool,
    /// Snapshots whose deletion would violate invariant 1, according to the oracle.
    pub unjustified: Mask,
    /// Likewise for invariant 2.
    pub unreleased: Mask,
}

/// The repository lock. Holder 0 means that the Lease does not exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Lease {
    pub holder: u8,
    pub job: Option<JobName>,
}

/// The watch cache of an operator process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Cache {
    pub objects: [Object; MEMBERS],
    /// Snapshots whose cached copy is up to date.
    pub current: Mask,
    /// When a deletion was first seen, by member.
    pub first_seen: [u8; MEMBERS],
    pub repositories: [Repository; REPOSITORIES],
    pub repositories_current: Mask,
    pub schedule: Schedule,
}

/// A current or former leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Process {
    pub term: u8,
    pub cache: Cache,
    pub reconcile: Option<Reconcile>,
}

/// Update to a recorded acknowledgement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Recording {
    Keep,
    Write(Record),
    Forget,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum JobAction {
    Nothing,
    /// The Job of this UID.
    Withdraw(u8),
    Submit(JobName),
}

/// The next request of a reconcile.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ReconcileStep {
    Finish(usize),
    Record(usize),
    Mark(usize),
    Kept(usize),
    Finalize(usize),
    JobAction,
    Lock,
    Assign(usize),
    /// The cache barrier and the final decision.
    Confirm,
    Create,
    After(usize),
    RecordInRepository,
    RecordInMember(usize),
    ReleaseAfterJob(usize),
    Reap,
    Unlock,
}

/// A reconcile in progress, with its outstanding writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Reconcile {
    pub step: ReconcileStep,
    pub now: u8,
    /// The copy of the Lease is up to date.
    pub lock_current: bool,
    /// Repository objects whose copy is up to date, including this reconcile's writes.
    pub repositories_current: Mask,
    pub recordings: [Recording; REPOSITORIES],
    pub raise: [Option<u8>; REPOSITORIES],
    pub clear: Mask,
    /// Snapshots with a Held verdict.
    pub judged_held: Mask,
    pub mark: Mask,
    pub unassign: Mask,
    pub release: Mask,
    /// Snapshots that only need their finalizer removed.
    pub finish: Mask,
    pub act: JobAction,
    pub assigned: Mask,
    pub unjustified: Mask,
    pub unreleased: Mask,
    /// The finished Job whose result is being recorded.
    pub finished_job: Option<Job>,
    /// The lock names that Job.
    pub unlock: bool,
    /// A write conflicted, so later phases are skipped.
    pub conflict: bool,
}

/// Remaining disturbances allowed on this path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Budget {
    /// User actions: skip, acknowledgement, threshold, schedule.
    pub user_actions: u8,
    /// Crashes and changes of the leader.
    pub crashes: u8,
    /// Movers killed half-way, deletions lost at once or later.
    pub faults: u8,
    /// Reconciles with a stale cache.
    pub stale: u8,
}

/// Bit set of the violated invariants of `docs/design.md#invariants`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Violations(pub u8);

impl Violations {
    pub fn note(&mut self, invariant: usize) {
        self.0 |= 1 << invariant;
    }

    pub fn is(self, invariant: usize) -> bool {
        has(self.0, invariant)
    }
}

/// The complete model state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct State {
    pub clock: u8,
    pub objects: [Object; MEMBERS],
    pub repositories: [Repository; REPOSITORIES],
    pub schedule: Schedule,
    /// Snapshots that are in the physical repository.
    pub bytes: Mask,
    pub jobs: [Option<Job>; 2],
    pub lease: Lease,
    pub leader: Process,
    /// The former leader, until its reconcile ends.
    pub former: Option<Process>,
    /// Snapshots whose hold was ever stored.
    pub was_held: Mask,
    pub serial: u8,
    pub budget: Budget,
    pub violations: Violations,
}

impl State {
    pub fn job(&self, serial: u8) -> Option<Job> {
        self.jobs
            .iter()
            .flatten()
            .find(|job| job.serial == serial)
            .copied()
    }

    pub fn job_mut(&mut self, serial: u8) -> Option<&mut Job> {
        self.jobs.iter_mut().flatten().find(|job| job.serial == serial)
    }

    pub fn remove_job(&mut self, serial: u8) {
        for slot in &mut self.jobs {
            if slot.is_some_and(|job| job.serial == serial) {
                *slot = None;
            }
        }
    }

    /// A process by its role.
    pub fn process(&mut self, former: bool) -> Option<&mut Process> {
        if former {
            self.former.as_mut()
        } else {
            Some(&mut self.leader)
        }
    }

    fn processes(&mut self) -> impl Iterator<Item = &mut Process> {
        std::iter::once(&mut self.leader).chain(self.former.as_mut())
    }

    /// Updates a Snapshot, making all cached copies stale.
    pub fn change_object(&mut self, member: usize, change: impl FnOnce(&mut Object)) {
        let before = self.objects[member];
        change(&mut self.objects[member]);
        if self.objects[member] != before {
            for process in self.processes() {
                process.cache.current &= !bit(member);
            }
        }
        if self.objects[member].lifecycle == Lifecycle::Gone {
            self.was_held &= !bit(member);
        }
    }

    /// Updates a repository object, making all cached copies stale.
    pub fn change_repository(&mut self, index: usize, change: impl FnOnce(&mut Repository)) {
        let before = self.repositories[index];
        change(&mut self.repositories[index]);
        if self.repositories[index] != before {
            for process in self.processes() {
                process.cache.repositories_current &= !bit(index);
                if let Some(reconcile) = &mut process.reconcile {
                    reconcile.repositories_current &= !bit(index);
                }
            }
        }
    }

    /// Updates the Lease, so that reconciles which read it earlier get a conflict.
    pub fn write_lease(&mut self, lease: Lease) {
        self.lease = lease;
        for process in self.processes() {
            if let Some(reconcile) = &mut process.reconcile {
                reconcile.lock_current = false;
            }
        }
    }
}
