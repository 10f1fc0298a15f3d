//! Running totals of the backup storage used by one namespace (`docs/design/quota.md#ledger`).
//!
//! Adding and removing records in any order gives the same result as a recount, provided that a record is
//! removed with the values it was added with. Reported totals saturate and are never negative.

use super::Dimension;
use super::amount::clamp;
use super::index::Update;
use super::record::{Reason, Record, SizeSource, State};

/// An amount in both dimensions of the quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Totals {
    pub bytes: i64,
    /// Number of backups.
    pub count: i64,
}

impl Totals {
    /// One backup with this charge.
    #[must_use]
    pub fn one(bytes: i64) -> Self {
        Self { bytes, count: 1 }
    }

    pub(crate) fn get(self, dimension: Dimension) -> i64 {
        match dimension {
            Dimension::Size => self.bytes,
            Dimension::Count => self.count,
        }
    }

    pub(crate) fn minus(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_sub(other.bytes),
            count: self.count.saturating_sub(other.count),
        }
    }

    /// The sum, saturating.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            count: self.count.saturating_add(other.count),
        }
    }
}

/// Storage usage summed over ledger records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Usage {
    // i128, because a saturated sum could not be decremented correctly.
    attributed: i128,
    retained: i128,
    pending_purge: i128,
    written_off: i128,
    logical: i128,
    estimated: i128,
    binned: i128,
    binned_count: i64,
    safety: i128,
    safety_count: i64,
    count: i64,
    in_flight: i64,
    unreported: i64,
    shared: i64,
    /// See [`Self::discount`].
    discounted: Totals,
}

impl Usage {
    /// Sums the given records from scratch.
    pub fn count_all<'a>(records: impl IntoIterator<Item = &'a Record>) -> Self {
        let mut total = Self::default();
        for record in records {
            total.add(record);
        }
        total
    }

    /// Adds a record to the totals.
    pub fn add(&mut self, record: &Record) {
        self.update(record, Update::Add);
    }

    /// Subtracts a previously added record.
    pub fn remove(&mut self, record: &Record) {
        self.update(record, Update::Remove);
    }

    /// Moves the bytes of a retained record to the attributed total.
    pub(super) fn attribute(&mut self, record: &Record) {
        let bytes = i128::from(record.size.bytes.unwrap_or(0).max(0));
        self.retained -= bytes;
        self.attributed += bytes;
    }

    /// Leaves bytes and backups out of the totals that admission compares with the limits.
    pub(super) fn discount(&mut self, discounted: Totals) {
        self.discounted = discounted;
    }

    /// Lowers the used size as far as a measurement could.
    pub(super) fn remove_estimates(&mut self) {
        self.attributed -= std::mem::take(&mut self.estimated);
    }

    /// The totals that admission compares with the limits.
    pub(super) fn checked(&self) -> Totals {
        Totals {
            bytes: saturate(self.attributed + self.retained - i128::from(self.discounted.bytes)),
            count: self.count.saturating_sub(self.discounted.count).max(0),
        }
    }

    /// The charged totals, without a discount.
    pub(super) fn used(&self) -> Totals {
        Totals {
            bytes: self.used_size(),
            count: self.used_count(),
        }
    }

    pub(super) fn update(&mut self, record: &Record, update: Update) {
        let sign = update.sign();
        let bytes = i128::from(record.size.bytes.unwrap_or(0).max(0)) * i128::from(sign);

        match record.state {
            State::InFlight => self.in_flight += sign,
            State::Attributed => self.attributed += bytes,
            State::PendingPurge => {
                self.retained += bytes;
                self.pending_purge += bytes;
            }
            State::Retained | State::Unknown => self.retained += bytes,
            State::Released => {}
            State::WrittenOff => self.written_off += bytes,
        }

        if record.is_estimated() {
            self.estimated += bytes;
        }
        if record.is_binned() {
            self.binned += bytes;
            if !record.is_size_only() {
                self.binned_count += sign;
            }
        }
        if record.reason == Reason::SafetyBackup {
            self.safety += bytes;
            self.safety_count += sign;
        }

        if record.state.is_charged() && record.shared_across_namespaces {
            self.shared += sign;
        }
        if record.state.is_charged() && !record.is_size_only() {
            let logical = record
                .snapshot
                .as_ref()
                .and_then(|snapshot| snapshot.logical_bytes);
            self.logical += i128::from(logical.unwrap_or(0)) * i128::from(sign);
            self.count += sign;
            if record.size.bytes.is_none() && record.size.source != SizeSource::Prefix {
                self.unreported += sign;
            }
        }
    }

    /// Bytes charged: attributed and retained, before clamping to what a quota can hold.
    #[must_use]
    pub fn used_size(&self) -> i64 {
        saturate(self.attributed + self.retained)
    }

    /// Charged bytes, clamped for publishing.
    #[must_use]
    pub fn published_size(&self) -> i64 {
        clamp(self.used_size())
    }

    /// Number of charged artifacts.
    #[must_use]
    pub fn used_count(&self) -> i64 {
        self.count.max(0)
    }

    /// Bytes referenced by existing Backups.
    #[must_use]
    pub fn attributed(&self) -> i64 {
        saturate(self.attributed)
    }

    /// Charged bytes that no Backup references, including pending deletions.
    #[must_use]
    pub fn retained(&self) -> i64 {
        saturate(self.retained)
    }

    /// The part of the retained bytes that is in the recycle bin.
    #[must_use]
    pub fn binned(&self) -> i64 {
        saturate(self.binned)
    }

    /// The part of [`Self::used_count`] that is in the recycle bin.
    #[must_use]
    pub fn binned_count(&self) -> i64 {
        self.binned_count.max(0)
    }

    pub(super) fn in_bin(&self) -> Totals {
        Totals {
            bytes: self.binned(),
            count: self.binned_count(),
        }
    }

    /// The bytes and the number of the recent safety backups.
    pub(super) fn safety_backups(&self) -> Totals {
        Totals {
            bytes: saturate(self.safety),
            count: self.safety_count.max(0),
        }
    }

    /// Bytes whose deletion was requested but is not confirmed.
    #[must_use]
    pub fn pending_purge(&self) -> i64 {
        saturate(self.pending_purge)
    }

    /// Bytes that an administrator wrote off. Not charged.
    #[must_use]
    pub fn written_off(&self) -> i64 {
        saturate(self.written_off)
    }

    /// The size of the files in the charged Holdfast snapshots, before deduplication and compression.
    #[must_use]
    pub fn logical(&self) -> i64 {
        saturate(self.logical)
    }

    /// The part of [`Self::used_size`] that may count shared data again, and awaits a measurement.
    #[must_use]
    pub fn estimated(&self) -> i64 {
        saturate(self.estimated)
    }

    /// Number of charged artifacts of unknown size.
    #[must_use]
    pub fn unreported(&self) -> i64 {
        self.unreported.max(0)
    }

    /// Number of recorded runs in progress.
    #[must_use]
    pub fn in_flight(&self) -> i64 {
        self.in_flight.max(0)
    }

    /// Number of charged artifacts that are also charged to another namespace.
    #[must_use]
    pub fn shared(&self) -> i64 {
        self.shared.max(0)
    }

    /// The sum of two usages.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            attributed: self.attributed + other.attributed,
            retained: self.retained + other.retained,
            pending_purge: self.pending_purge + other.pending_purge,
            written_off: self.written_off + other.written_off,
            logical: self.logical + other.logical,
            estimated: self.estimated + other.estimated,
            binned: self.binned + other.binned,
            binned_count: self.binned_count + other.binned_count,
            safety: self.safety + other.safety,
            safety_count: self.safety_count + other.safety_count,
            count: self.count + other.count,
            in_flight: self.in_flight + other.in_flight,
            unreported: self.unreported + other.unreported,
            shared: self.shared + other.shared,
            discounted: self.discounted.plus(other.discounted),
        }
    }

    /// Whether every total is zero.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

fn saturate(sum: i128) -> i64 {
    i64::try_from(sum.max(0)).unwrap_or(i64::MAX)
}
