//! Explains a PVC that is being deleted while its volume still exists, in the same words for the operator and the plugin
//! (`docs/design/health.md#volumes-that-may-have-newer-data`).

use holdfast_core::command::quote;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use std::fmt;

/// A deleted PVC that still has its volume. It is displayed as one line that ends with the remedy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TerminatingPvc<'a> {
    /// The name of the PVC.
    pub name: &'a str,
    /// The name of the PersistentVolume.
    pub volume: &'a str,
}

impl<'a> TerminatingPvc<'a> {
    /// `None` unless the PVC is being deleted and is bound. An unbound PVC has no data to lose.
    #[must_use]
    pub fn of(pvc: &'a PersistentVolumeClaim) -> Option<Self> {
        let is_bound = pvc.status.as_ref()?.phase.as_deref() == Some("Bound");
        if pvc.metadata.deletion_timestamp.is_none() || !is_bound {
            return None;
        }

        Some(Self {
            name: pvc.metadata.name.as_deref()?,
            volume: pvc.spec.as_ref()?.volume_name.as_deref()?,
        })
    }

    /// What is at risk and what to do, without the command.
    #[must_use]
    pub fn explanation(self) -> String {
        format!("{} {}", self.summary(), self.advice())
    }

    /// What has happened.
    #[must_use]
    pub fn summary(self) -> String {
        let name = self.name;
        format!(
            "PVC {name} is being deleted, but its volume still has the newest data, unless its disk is gone."
        )
    }

    /// How to keep the data.
    #[must_use]
    pub fn advice(self) -> String {
        let Self { name, volume } = self;
        format!(
            "Keep its pods running until the volume's reclaim policy is Retain, or Kubernetes deletes that data. If you may not \
             change PersistentVolumes, ask a cluster administrator. Afterwards, save the PVC's manifest and stop the \
             pods. Remove spec.claimRef.uid from PersistentVolume {volume}, create PVC {name} again with \
             spec.volumeName: {volume}, and set the reclaim policy back once the PVC is bound. If the disk is gone, \
             restore the PVC instead of creating it."
        )
    }

    /// The command that makes the volume outlast the PVC.
    #[must_use]
    pub fn retain_command(self) -> String {
        retain_command(self.volume)
    }

    /// The explanation for a terminal, with the command on its own line.
    #[must_use]
    pub fn paragraph(self) -> String {
        format!(
            "{} To keep the volume:\n    {}",
            self.explanation(),
            self.retain_command()
        )
    }
}

impl fmt::Display for TerminatingPvc<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} To keep the volume, run `{}`.",
            self.explanation(),
            self.retain_command()
        )
    }
}

/// The command that makes this PersistentVolume outlast its PVC.
pub(crate) fn retain_command(volume: &str) -> String {
    let patch = r#"{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}"#;
    format!("kubectl patch pv {} --type=merge -p '{patch}'", quote(volume))
}
