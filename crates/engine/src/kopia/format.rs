//! Format options of a new Kopia repository, and the parameters that can be changed later.

use super::Connection;
use super::classify::{self, Phase};
use super::command::{Access, Call};
use crate::{EngineError, ErrorClass};
use std::time::Duration;

/// Repository format and parameters. `None` keeps kopia's default or the current value.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Format {
    /// Encryption algorithm. Applies only at creation, like the next three fields.
    pub encryption: Option<String>,
    /// Algorithm that splits files into chunks.
    pub splitter: Option<String>,
    /// Content hash algorithm.
    pub hash: Option<String>,
    /// Error correction algorithm and its overhead in percent.
    pub ecc: Option<(String, u32)>,
    /// Minimum epoch duration. Indexes are compacted only after their epoch ends.
    pub epoch_min: Option<Duration>,
}

impl Format {
    /// Flags of `repository create`.
    pub(super) fn flags(&self) -> Vec<std::ffi::OsString> {
        let ecc = self.ecc.as_ref();
        let values = [
            ("encryption", self.encryption.clone()),
            ("object-splitter", self.splitter.clone()),
            ("block-hash", self.hash.clone()),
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
}

impl Connection {
    /// Sets the minimum epoch duration if it differs, and verifies the change.
    pub(super) fn set_epoch_duration(&self) -> Result<(), EngineError> {
        const CONTEXT: &str = "cannot set the repository parameters";
        let Some(wanted) = self.format.epoch_min else {
            return Ok(());
        };
        let current = || {
            let status = self.full_status(CONTEXT, Phase::Working)?;
            let nanoseconds = status.content_format.epoch_parameters.min_epoch_duration;
            Ok::<_, EngineError>(Duration::from_nanos(nanoseconds))
        };
        if current()? == wanted {
            return Ok(());
        }
        self.writable(CONTEXT)?;
        self.verify_identity(CONTEXT)?;
        let flag = format!("--epoch-min-duration={}s", wanted.as_secs());
        let call = Call::new(
            CONTEXT,
            Access::ReadWrite,
            ["repository", "set-parameters", &flag],
        );
        let result = self.session.run(&call)?;
        if !result.success {
            return Err(classify::failed(CONTEXT, Phase::Working, &result));
        }
        let found = current()?;
        if found == wanted {
            return Ok(());
        }
        let why = format!(
            "the minimum epoch duration is {} s after the update, expected {} s",
            found.as_secs(),
            wanted.as_secs()
        );
        let advice = "Check `kopia repository status` and make sure that no other client sets this parameter";
        Err(EngineError::new(ErrorClass::Failed, CONTEXT, why, advice))
    }
}
