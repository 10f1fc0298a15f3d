//! Consistency checks on the source tree: documentation links, documented commands, the version of kopia and crate dependencies.

mod commands;
mod kopia;
mod layers;
mod links;
mod patch;
mod purity;

pub use self::commands::commands_are_unambiguous;
pub use self::kopia::kopia_has_one_version;
pub use self::layers::layers_are_respected;
pub use self::links::links_resolve;
pub use self::patch::chunker_is_patched;
pub use self::purity::{api_has_no_client, core_is_pure, xtask_is_small};
