//! Format options of a new Kopia repository, and the parameters that can be changed later.

use super::Connection;
use super::command::{Access, Call};
use crate::backend::object_lock::LockableBucket;
use crate::{EngineError, ErrorClass, Location};
use holdfast_protocol::work::KopiaFormat;
use jiff::Timestamp;
use std::time::Duration;

/// Flags of `repository create`.
pub(super) fn create_flags(format: &KopiaFormat) -> Vec<std::ffi::OsString> {
    let ecc = format.ecc.as_ref();
    let values = [
        ("encryption", format.encryption.clone()),
        ("object-splitter", format.splitter.clone()),
        ("block-hash", format.hash.clone()),
        ("ecc", ecc.map(|(algorithm, _)| algorithm.clone())),
        (
            "ecc-overhead-percent",
            ecc.map(|(_, percent)| percent.to_string()),
        ),
    ];

    let flags = values
        .into_iter()
        .filter_map(|(flag, value)| Some(format!("--{flag}={}", value?)));
    flags.map(Into::into).collect()
}

/// Prefixes of the blobs that kopia locks: packs, indexes and the format. Logs and sessions are not needed.
const LOCKED_PREFIXES: [&str; 6] = ["p", "q", "x", "n", "kopia.repository", "kopia.blobcfg"];

/// The retention mode with which kopia locks nothing.
const UNLOCKED: &str = "none";

impl Connection {
    /// Gives a new repository epochs of six hours, unless the user has chosen their length. Every Job downloads one index
    /// blob for each backup of the last epochs, which kopia's default of 24 hours makes four times as many.
    pub(super) fn shorten_epochs(&self) {
        if self.settings.format.epoch_min_seconds.is_some() {
            return;
        }

        let arguments = ["repository", "set-parameters", "--epoch-min-duration=6h"];
        let call = Call::new(
            "cannot shorten the repository's epochs",
            Access::ReadWrite,
            arguments,
        );
        // The repository exists and works by now, so a second attempt would not get here.
        if let Err(error) = self.session.run_checked(&call) {
            eprintln!("{error}");
        }
    }

    /// The `repository set-parameters` flags for the configured parameters that differ from the repository's.
    fn parameter_changes(&self, context: &str) -> Result<Vec<String>, EngineError> {
        let status = self.status(context)?;
        let format = &self.settings.format;
        let mut flags = Vec::new();

        let epoch = Duration::from_nanos(status.content_format.epoch_parameters.min_epoch_duration);
        if let Some(wanted) = format.epoch_min_seconds
            && Duration::from_secs(wanted) != epoch
        {
            flags.push(format!("--epoch-min-duration={wanted}s"));
        }

        let epochs = &status.content_format.epoch_parameters;
        let counts = [
            (
                "advance-on-count",
                format.advance_on_count,
                epochs.epoch_advance_on_count_threshold,
            ),
            (
                "advance-on-size-mb",
                format.advance_on_size_mib,
                epochs.epoch_advance_on_total_size_bytes_threshold >> 20,
            ),
            (
                "checkpoint-frequency",
                format.checkpoint_frequency,
                epochs.full_checkpoint_frequency,
            ),
            (
                "delete-parallelism",
                format.delete_parallelism,
                epochs.delete_parallelism,
            ),
        ];
        for (flag, wanted, current) in counts {
            if let Some(wanted) = wanted.filter(|wanted| i64::from(*wanted) != current) {
                flags.push(format!("--epoch-{flag}={wanted}"));
            }
        }

        let retention = status.blob_retention;
        let current_mode = retention.retention_mode.as_deref().unwrap_or(UNLOCKED);
        let current_period = Duration::from_nanos(retention.retention_period);
        if let Some((mode, seconds)) = &format.blob_retention
            && (mode != current_mode || Duration::from_secs(*seconds) != current_period)
        {
            flags.push(format!("--retention-mode={mode}"));
            flags.push(format!("--retention-period={seconds}s"));
        }
        Ok(flags)
    }

    pub(super) fn set_parameters(&self) -> Result<(), EngineError> {
        const CONTEXT: &str = "cannot set the repository parameters";

        let changeable = KopiaFormat {
            encryption: None,
            splitter: None,
            hash: None,
            ecc: None,
            extend_locks_seconds: None,
            ..self.settings.format.clone()
        };
        if changeable == KopiaFormat::default() {
            return Ok(());
        }

        if changeable
            .blob_retention
            .is_some_and(|(mode, _)| mode != UNLOCKED)
        {
            LockableBucket::verify(&self.at)?;
        }

        let changes = self.parameter_changes(CONTEXT)?;
        if changes.is_empty() {
            return Ok(());
        }

        self.connect_for_writing(CONTEXT)?;
        self.check_unique_id(CONTEXT)?;
        let arguments = ["repository", "set-parameters"]
            .into_iter()
            .chain(changes.iter().map(String::as_str));
        self.session
            .run_checked(&Call::new(CONTEXT, Access::ReadWrite, arguments))?;

        let unapplied = self.parameter_changes(CONTEXT)?;
        if unapplied.is_empty() {
            return Ok(());
        }

        let why = format!("{} had no effect", unapplied.join(" "));
        let advice = "Check `kopia repository status` and make sure that no other client sets the parameters";
        Err(EngineError::new(ErrorClass::Failed, CONTEXT, why, advice))
    }

    pub(super) fn stored_retention(&self) -> Result<Option<(String, u64)>, EngineError> {
        if !matches!(self.at, Location::S3(_)) {
            return Ok(None);
        }
        let stored = self.status("cannot read the Object Lock setting")?.blob_retention;
        let seconds = Duration::from_nanos(stored.retention_period).as_secs();
        let locks = |mode: &String| seconds > 0 && matches!(mode.as_str(), "GOVERNANCE" | "COMPLIANCE");
        Ok(stored.retention_mode.filter(locks).map(|mode| (mode, seconds)))
    }

    pub(super) fn lock_blobs(&self, timeout: Duration) -> Result<Option<Timestamp>, EngineError> {
        const CONTEXT: &str = "cannot extend the object locks";

        let retention = match self.settings.format.blob_retention.clone() {
            None => self.stored_retention()?,
            configured => configured,
        };
        let Some((mode, seconds)) = &retention else {
            return Ok(None);
        };
        let bucket = LockableBucket::verify(&self.at)?;

        let advice = "The next health probe tries again. If access is denied, give the access key the \
            permissions s3:PutObjectRetention and s3:GetObjectRetention";
        let failed = |why: String| EngineError::new(ErrorClass::Failed, CONTEXT, why, advice);

        // Computed before listing: kopia locks any blob written later for at least as long.
        let until = Timestamp::now()
            .checked_add(Duration::from_secs(*seconds))
            .and_then(|until| until.round(jiff::Unit::Second))
            .map_err(|cause| failed(cause.to_string()))?;

        let names = self.ids(CONTEXT, "blob")?.into_iter().map(|blob| blob.id);
        let names: Vec<String> = names.filter(|name| needs_lock(name)).collect();
        bucket
            .extend(&names, mode, until, timeout)
            .map_err(|cause| failed(cause.to_string()))?;
        Ok(Some(until))
    }
}

/// A lock cannot be undone, so unrelated objects that merely share a prefix are left alone.
fn needs_lock(name: &str) -> bool {
    LOCKED_PREFIXES.iter().any(|prefix| {
        name.strip_prefix(prefix).is_some_and(|rest| {
            rest.bytes()
                .all(|byte| byte.is_ascii_hexdigit() || b"-_nrsw".contains(&byte))
        })
    })
}
