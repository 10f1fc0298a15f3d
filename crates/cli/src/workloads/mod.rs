//! Finds applications, their pods and their PVCs.

pub mod namespaces;
pub mod pods;
pub mod pvc_group;
pub mod unmountable;
pub mod volumes;
