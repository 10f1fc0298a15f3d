//! Tests how a real API server and controller manager treat custom ResourceQuota keys
//! (`docs/design/quota.md#publishing-usage`).
//!
//! Holdfast relies on this undocumented behaviour, so these tests must pass on every supported Kubernetes
//! version. The controller manager needs a quota resync period of ten seconds.
//!
//! `HOLDFAST_E2E_CONTROL_PLANE` names a kubeconfig and `HOLDFAST_E2E_PROGRAM` a command that
//! pauses, resumes and restarts control plane components.

mod admission;
mod fixture;
mod resync;
mod values;
mod writers;
