//! Consistency checks on the source tree: documentation links, example manifests and crate dependencies.

mod examples;
mod layers;
mod links;
mod purity;

use std::process::Command;

pub use self::examples::examples_are_accepted;
pub use self::layers::layers_are_respected;
pub use self::links::links_resolve;
pub use self::purity::{api_has_no_client, core_is_pure};

/// A command for the cargo binary that launched xtask.
pub fn cargo() -> Command {
    Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_checkout_passes() {
        let workspace = crate::paths::workspace().expect("a checkout");
        core_is_pure(&workspace).expect("core");
        api_has_no_client(&workspace).expect("api");
        assert!(examples_are_accepted(&workspace).expect("examples") >= 4);
        links_resolve(&workspace).expect("links");
    }
}
