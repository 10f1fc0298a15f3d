//! Decides whether a BackupJob fits within the backup limits of its namespace's ResourceQuotas
//! (`docs/design/quota.md#admission-webhook`).
//!
//! - Count: stored artifacts, running backups and the new job must not exceed the limit.
//! - Size: stored bytes plus estimates for running backups must be below the limit. The new job's size is
//!   unknown, so the last admitted job may overshoot.
//! - If usage is unknown, jobs are rejected in namespaces with a limit and admitted elsewhere.
//!
//! Messages follow the API server's quota errors and name the first exceeded quota in alphabetical order. The
//! caller must decide and reserve under one lock, and check whether the name exists before returning a
//! rejection.

use super::amount::{self, count_text, rounded_bytes};
use super::capability::known;
use super::ledger::{Estimate, Ledger};
use super::record::{Application, Reason, Record};
use super::reservations::Reservations;
use super::usage::{Totals, Usage};
use super::{Dimension, Dimensions, string_enum};
use holdfast_api::names;
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

/// An admission request for a BackupJob.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub namespace: String,
    /// UID of the BackupJob, not of the AdmissionReview.
    pub uid: String,
    pub application: Application,
    /// `spec.backupClassName`.
    pub class: String,
    /// Result of an uncached lookup of the name.
    pub name_exists: NameExists,
    pub operation: Operation,
    /// Whether the request must have no side effects.
    pub dry_run: bool,
}

/// Whether a BackupJob of this name exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum NameExists {
    /// The name does not exist or was not looked up.
    Unobserved,
    /// The name exists, so the API server would return 409.
    Yes,
}

/// The BackupJob operations that are subject to quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Operation {
    Create,
    /// The job's `applicationRef` changes. Evaluated like a create, without counting the job twice.
    ChangeApplication,
    /// The `applicationRef` of a started job changes. Cozystack then fails the job while its driver keeps
    /// writing, so the data would never be charged.
    ChangeStartedApplication,
}

/// The backup-related fields of a ResourceQuota.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Quota {
    pub name: String,
    /// Whether the quota has scopes. Backup limits in a scoped quota are ignored.
    pub scoped: bool,
    /// `spec.hard`, as written.
    pub hard: BTreeMap<String, String>,
    /// `status.used`, as written. Admission uses the ledger instead.
    pub used: BTreeMap<String, String>,
    /// The raw usage breakdown annotation.
    pub breakdown: Option<String>,
}

impl Quota {
    /// The backup limits, sorted by key. Empty for a scoped quota.
    pub fn limits<'a>(&'a self, dimensions: Dimensions<'a>) -> impl Iterator<Item = Limit<'a>> {
        self.hard.iter().filter_map(move |(key, value)| {
            if self.scoped {
                return None;
            }
            let dimension = dimensions.of(key)?;
            Some(Limit {
                dimension,
                key,
                value,
            })
        })
    }

    fn has_size_limit(&self, dimensions: Dimensions<'_>) -> bool {
        self.limits(dimensions)
            .any(|limit| limit.dimension == Dimension::Size)
    }
}

/// A backup limit in `spec.hard`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limit<'a> {
    /// The limited quantity.
    pub dimension: Dimension,
    /// The key as written, which may be an alias.
    pub key: &'a str,
    /// The unparsed quantity.
    pub value: &'a str,
}

impl Limit<'_> {
    /// What one more backup adds.
    fn requested_text(&self) -> String {
        match self.dimension {
            Dimension::Count => "1".to_owned(),
            Dimension::Size => "unknown".to_owned(),
        }
    }

    /// The usage, such as `2 (+1 running)`.
    fn used_text(&self, used: Totals, running: Totals) -> String {
        match self.dimension {
            Dimension::Count if running.count > 0 => {
                format!("{} (+{} running)", count_text(used.count), running.count)
            }
            Dimension::Count => count_text(used.count),
            Dimension::Size if running.bytes > 0 => format!(
                "{} (+{} estimated for {} running)",
                rounded_bytes(used.bytes),
                rounded_bytes(running.bytes),
                running.count
            ),
            Dimension::Size => rounded_bytes(used.bytes),
        }
    }

    /// The limit itself, with a size rounded like the usage.
    fn hard_text(&self) -> String {
        if self.dimension == Dimension::Size
            && let Ok(bytes) = amount::limit(self.value)
        {
            rounded_bytes(bytes)
        } else {
            self.value.to_owned()
        }
    }

    /// For example, `allows 2 backups, and the usage is 4, with 2 in the recycle bin`.
    fn summary(&self, usage: &Usage, running: Totals) -> String {
        let (limit, used) = (self.hard_text(), self.used_text(usage.used(), running));
        let binned = self.used_text(usage.in_bin(), Totals::default());
        let unit = match self.dimension {
            Dimension::Count if limit == "1" => " backup",
            Dimension::Count => " backups",
            Dimension::Size => "",
        };
        format!("allows {limit}{unit}, and the usage is {used}, with {binned} in the recycle bin")
    }
}

/// The lowest valid limit of a dimension among these quotas.
pub fn lowest_limit<'a>(
    dimensions: Dimensions<'a>,
    quotas: impl Iterator<Item = &'a Quota>,
    dimension: Dimension,
) -> Option<i64> {
    quotas
        .flat_map(|quota| quota.limits(dimensions))
        .filter(|limit| limit.dimension == dimension)
        .filter_map(|limit| amount::limit(limit.value).ok())
        .min()
}

/// Whether the ledger's usage is reliable enough for admission.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LedgerState {
    /// The initial sync is complete and the watches are healthy.
    Current(Usage),
    /// The initial sync is not complete.
    LedgerNotSynced,
    /// The watches have been silent or failing.
    Stale,
    /// The previous leader may have admitted jobs that are not visible yet.
    LeaderChanged,
}

/// A backup run in progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InFlight {
    /// UID of its BackupJob.
    pub uid: String,
    pub namespace: String,
    pub application: Application,
    /// The run's expected size.
    pub estimate: Estimate,
    /// Set if the run's BackupJob no longer exists.
    pub deleted_job: Option<DeletedJob>,
}

/// A deleted BackupJob whose driver may still be writing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletedJob {
    pub name: String,
    /// The resource of the driver's own object, as `PLURAL.GROUP`, if Holdfast knows it.
    pub driver_resource: Option<String>,
    /// When the run stops counting, even if that object remains.
    pub until: Timestamp,
}

impl DeletedJob {
    fn of(run: &Record) -> Option<Self> {
        if run.reason != Reason::JobDeleted {
            return None;
        }

        let driver = run.subject.strategy().and_then(known);
        Some(Self {
            name: run.job.as_ref()?.name.clone(),
            driver_resource: driver.map(|driver| driver.resource.to_string()),
            until: super::runs::deadline(run)?.at,
        })
    }

    /// Says how long a new BackupJob must wait, and for what.
    fn advice(&self) -> String {
        let Self {
            name,
            driver_resource,
            until,
        } = self;
        let sooner = driver_resource.as_ref().map_or_else(String::new, |resource| {
            format!(", or once its object in {resource} has finished or is deleted")
        });

        format!(
            "BackupJob {name} was deleted, but its driver may still be writing; try again after {until:.0}{sooner}"
        )
    }
}

impl InFlight {
    /// Whether the run backs up the same application as the request.
    #[must_use]
    pub fn has_application_of(&self, request: &Request) -> bool {
        self.namespace == request.namespace && self.application == request.application
    }
}

/// A consistent view of a namespace's limits, and of the usage that counts against them.
#[derive(Debug, Clone)]
pub struct NamespaceState {
    pub namespace: String,
    /// The namespace's ResourceQuotas.
    pub quotas: Vec<Quota>,
    /// The usage, if it is current. Includes the child tenants that share the limits.
    pub ledger_state: LedgerState,
    /// The runs in progress in the same namespaces.
    pub in_flight: Vec<InFlight>,
}

/// The recorded and newly admitted runs of a namespace, except those whose Backup is already recorded.
#[must_use]
pub fn in_flight(ledger: &Ledger, reservations: &Reservations, namespace: &str) -> Vec<InFlight> {
    let recorded = ledger.in_flight(namespace).filter(|run| {
        run.job
            .as_ref()
            .is_none_or(|job| !ledger.has_backup_for(namespace, &job.name, job.created_at))
    });
    let recorded = recorded.map(|run| (run.name.as_str(), &*run.application));
    let reserved = reservations
        .of_namespace(namespace)
        .map(|reservation| (reservation.uid.as_str(), &reservation.application));

    let mut seen: BTreeSet<&str> = BTreeSet::new();
    let mut runs = Vec::new();
    for (uid, application) in recorded.chain(reserved) {
        if seen.insert(uid) {
            runs.push(InFlight {
                uid: uid.to_owned(),
                namespace: namespace.to_owned(),
                application: application.clone(),
                estimate: ledger.estimate(namespace, application),
                deleted_job: ledger.get(uid).and_then(DeletedJob::of),
            });
        }
    }

    runs
}

string_enum! {
    /// Why a BackupJob is admitted.
    AdmitReason {
        /// No quota of the namespace limits backups.
        NoLimit => "NoLimit",
        /// The job fits within all limits.
        WithinLimit => "WithinLimit",
        /// A limit is reached, but a run is due that lets old data be pruned or expire.
        AllowedForPruning => "AllowedForPruning",
    }
}

holdfast_core::causes! {
    /// Why a BackupJob is rejected.
    RejectReason {
        /// A limit is reached.
        ExceededQuota => QuotaExceeded,
        /// A Snapshot may fit once the estimated charges are measured.
        UsageEstimated => QuotaExceeded,
        /// A backup of the same application is running and its size cannot be estimated.
        SizeUnknown => WaitingForBackup,
        /// The initial sync is not complete.
        LedgerNotSynced => QuotaUnknown,
        /// The watches are behind.
        LedgerStale => QuotaUnknown,
        /// The previous leader may have admitted jobs that are not visible yet.
        LeaderChanged => LeaderChanged,
        /// A limit is not a valid quantity.
        LimitUnreadable => InvalidQuota,
        /// The request changes the application of a job that has started.
        AlreadyStarted => InvalidSpec,
    }
}

/// The answer to an admission request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// Allow the request. See [`Decision::reserves`].
    Admit(AdmitReason),
    /// Return 409, which clients and the Plan controller treat as success.
    AlreadyExists,
    /// Return 403.
    Reject {
        reason: RejectReason,
        message: String,
        /// Name of the ResourceQuota that caused the rejection.
        quota: String,
    },
}

impl Decision {
    /// Whether the caller must reserve quota for the job.
    #[must_use]
    pub fn reserves(&self, request: &Request) -> bool {
        match self {
            // Reserve even without a limit, because a limit may be set before the job is observed.
            Self::Admit(AdmitReason::WithinLimit | AdmitReason::NoLimit | AdmitReason::AllowedForPruning) => {
                !request.dry_run && request.operation == Operation::Create
            }
            Self::AlreadyExists | Self::Reject { .. } => false,
        }
    }

    /// Whether the request is rejected because a limit is reached.
    #[must_use]
    pub fn exceeds_quota(&self) -> bool {
        matches!(self, Self::Reject { reason, .. } if reason.reason() == holdfast_core::reasons::Reason::QuotaExceeded)
    }

    /// The value of the `reason` label in the admission metric.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Admit(reason) => reason.as_str(),
            Self::AlreadyExists => "AlreadyExists",
            Self::Reject { reason, .. } => reason.reason().as_str(),
        }
    }
}

/// Decides whether to admit a request under one namespace's quotas.
///
/// The first matching rule applies: the name exists, no quota limits backups, the job has started, usage is unknown, a
/// limit is invalid or reached, the application has a run of unknown size. The request's own entry in `in_flight` is
/// ignored, so a repeated request gets the same answer.
///
/// # Examples
///
/// A running backup takes the only slot of a count limit:
///
/// ```
/// use holdfast_quota_core::admission::{
///     AdmitReason, Decision, InFlight, LedgerState, NameExists, Operation, Quota, Request, decide,
/// };
/// use holdfast_quota_core::{Application, Dimensions, Usage, ledger::Estimate};
///
/// let keys = Dimensions { size: "example.org/size", count: "example.org/count" };
/// let quotas = [Quota { hard: [(keys.count.into(), "1".into())].into(), ..Quota::default() }];
/// let usage = LedgerState::Current(Usage::default());
/// let request = Request {
///     namespace: "tenant-a".into(),
///     uid: "second-job".into(),
///     application: Application::default(),
///     class: "default".into(),
///     name_exists: NameExists::Unobserved,
///     operation: Operation::Create,
///     dry_run: false,
/// };
/// assert_eq!(decide(keys, &request, &quotas, &usage, &[]), Decision::Admit(AdmitReason::WithinLimit));
///
/// let running = InFlight {
///     uid: "first-job".into(),
///     namespace: "tenant-a".into(),
///     application: Application::default(),
///     estimate: Estimate::None,
///     deleted_job: None,
/// };
/// assert_eq!(decide(keys, &request, &quotas, &usage, &[running]).reason(), "QuotaExceeded");
/// ```
#[must_use]
pub fn decide(
    dimensions: Dimensions<'_>,
    request: &Request,
    quotas: &[Quota],
    ledger_state: &LedgerState,
    in_flight: &[InFlight],
) -> Decision {
    if request.operation == Operation::Create && request.name_exists == NameExists::Yes {
        return Decision::AlreadyExists;
    }

    check_quotas(dimensions, request, quotas, ledger_state, in_flight)
}

/// Applies [`decide`] to the request's namespace and to each ancestor whose limits it shares. The first rejection wins.
#[must_use]
pub fn decide_all(dimensions: Dimensions<'_>, request: &Request, states: &[NamespaceState]) -> Decision {
    let mut admitted = AdmitReason::NoLimit;
    for state in states {
        let mut decision = decide(
            dimensions,
            request,
            &state.quotas,
            &state.ledger_state,
            &state.in_flight,
        );
        match &mut decision {
            Decision::Admit(AdmitReason::NoLimit) => {}
            Decision::Admit(reason) => admitted = *reason,
            Decision::Reject { message, .. } if state.namespace != request.namespace => {
                message.push_str(&format!(
                    "; this namespace shares the backup quota of {}",
                    state.namespace
                ));
                return decision;
            }
            Decision::Reject { .. } | Decision::AlreadyExists => return decision,
        }
    }

    Decision::Admit(admitted)
}

fn check_quotas(
    dimensions: Dimensions<'_>,
    request: &Request,
    quotas: &[Quota],
    ledger_state: &LedgerState,
    in_flight: &[InFlight],
) -> Decision {
    let mut limited: Vec<&Quota> = quotas
        .iter()
        .filter(|quota| quota.limits(dimensions).next().is_some())
        .collect();
    limited.sort_by(|left, right| left.name.cmp(&right.name));
    let Some(first) = limited.first() else {
        return Decision::Admit(AdmitReason::NoLimit);
    };

    if request.operation == Operation::ChangeStartedApplication {
        return Decision::Reject {
            reason: RejectReason::AlreadyStarted,
            message: format!(
                "spec.applicationRef cannot change after the backup has started, because its data counts \
                 against quota {}; create a new BackupJob",
                first.name
            ),
            quota: first.name.clone(),
        };
    }

    let (reason, cause) = match ledger_state {
        LedgerState::Current(usage) => {
            let others: Vec<&InFlight> = in_flight.iter().filter(|run| run.uid != request.uid).collect();
            return check_limits(dimensions, request, &limited, usage, &others);
        }
        LedgerState::LedgerNotSynced => (
            RejectReason::LedgerNotSynced,
            "backup storage usage has not been calculated yet; try again in a minute",
        ),
        LedgerState::Stale => (
            RejectReason::LedgerStale,
            "backup storage usage is out of date because Holdfast cannot sync with the API server; \
             try again in a minute",
        ),
        LedgerState::LeaderChanged => (
            RejectReason::LeaderChanged,
            "a new Holdfast leader has just taken over and is still counting recently admitted \
             BackupJobs; try again in a minute",
        ),
    };
    Decision::Reject {
        reason,
        message: unknown_status_message(dimensions, first, cause),
        quota: first.name.clone(),
    }
}

/// Mirrors the API server's message for unknown quota usage.
fn unknown_status_message(dimensions: Dimensions<'_>, quota: &Quota, cause: &str) -> String {
    let keys: Vec<&str> = quota.limits(dimensions).map(|limit| limit.key).collect();
    format!(
        "status unknown for quota: {}, resources: {}: {cause}",
        quota.name,
        keys.join(",")
    )
}

/// Compares the usage and the `others`, which are the runs in progress, with each of the `limited` quotas.
fn check_limits(
    dimensions: Dimensions<'_>,
    request: &Request,
    limited: &[&Quota],
    usage: &Usage,
    others: &[&InFlight],
) -> Decision {
    let running = Totals {
        bytes: others
            .iter()
            .map(|run| run.estimate.bytes())
            .fold(0, i64::saturating_add),
        count: i64::try_from(others.len()).unwrap_or(i64::MAX),
    };
    let expected = usage.checked().plus(running);

    for quota in limited {
        let mut exceeded = Vec::new();
        for entry in quota.limits(dimensions) {
            let text = entry.value;
            let Ok(limit) = amount::limit(text) else {
                let cause = format!("the limit {text:?} is invalid; set a whole number");
                return Decision::Reject {
                    reason: RejectReason::LimitUnreadable,
                    message: unknown_status_message(dimensions, quota, &cause),
                    quota: quota.name.clone(),
                };
            };

            let full = match entry.dimension {
                Dimension::Count => expected.count.saturating_add(1) > limit,
                Dimension::Size => expected.bytes >= limit,
            };
            if full {
                exceeded.push(entry);
            }
        }

        if !exceeded.is_empty() {
            return Decision::Reject {
                reason: RejectReason::ExceededQuota,
                // The figures are those in the ResourceQuota's status.
                message: exceeded_message(request, quota, &exceeded, usage, running),
                quota: quota.name.clone(),
            };
        }
    }

    reject_unknown_size(dimensions, request, limited, others)
        .unwrap_or(Decision::Admit(AdmitReason::WithinLimit))
}

/// Under a size limit, rejects a request whose application already has a run of unknown size.
fn reject_unknown_size(
    dimensions: Dimensions<'_>,
    request: &Request,
    limited: &[&Quota],
    others: &[&InFlight],
) -> Option<Decision> {
    let quota = limited.iter().find(|quota| quota.has_size_limit(dimensions))?;
    let run = others
        .iter()
        .find(|run| run.has_application_of(request) && run.estimate == Estimate::None)?;

    let advice = match &run.deleted_job {
        Some(job) => job.advice(),
        None => "try again when it has finished".to_owned(),
    };
    let Application { kind, name, .. } = &request.application;

    Some(Decision::Reject {
        reason: RejectReason::SizeUnknown,
        message: format!(
            "size unknown under quota: {}, resources: {}: a backup of {kind} {name} is already \
             running and there is no earlier backup size to estimate it from; {advice}",
            quota.name, dimensions.size
        ),
        quota: quota.name.clone(),
    })
}

/// Formats `exceeded quota: NAME, requested: …, used: …, limited: …`, with running backups in parentheses. A Snapshot
/// waits instead of getting an API error, so its message is a sentence, without the full stop.
fn exceeded_message(
    request: &Request,
    quota: &Quota,
    exceeded: &[Limit<'_>],
    usage: &Usage,
    running: Totals,
) -> String {
    let name = &quota.name;

    let is_snapshot = request.application.group == names::GROUP;
    if is_snapshot {
        let amounts: Vec<String> = exceeded
            .iter()
            .map(|limit| limit.summary(usage, running))
            .collect();
        return format!("ResourceQuota {name} {}", amounts.join(". It also "));
    }

    let requested = key_values(exceeded, |limit| limit.requested_text());
    let used = key_values(exceeded, |limit| limit.used_text(usage.used(), running));
    let limited = key_values(exceeded, |limit| limit.hard_text());
    format!("exceeded quota: {name}, requested: {requested}, used: {used}, limited: {limited}")
}

/// Formats `KEY=VALUE,KEY=VALUE`.
fn key_values(limits: &[Limit<'_>], value: impl Fn(&Limit<'_>) -> String) -> String {
    let pairs: Vec<String> = limits
        .iter()
        .map(|limit| format!("{}={}", limit.key, value(limit)))
        .collect();
    pairs.join(",")
}
