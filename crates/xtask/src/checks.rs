//! Consistency checks on the source tree: documentation links, example manifests, crate dependencies, and
//! test coverage of API fields and specified cases.

mod cases;
mod evidence;
mod examples;
mod fields;
mod layers;
mod links;
mod purity;
mod quota_cases;

use std::process::Command;

pub use self::cases::every_case_has_a_test;
pub use self::evidence::manifest_evidence_exists;
pub use self::examples::examples_are_accepted;
pub use self::fields::every_field_has_a_test;
pub use self::layers::layers_are_respected;
pub use self::links::links_resolve;
pub use self::purity::{api_has_no_client, core_is_pure};
pub use self::quota_cases::every_quota_case_has_a_test;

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
        every_case_has_a_test(&workspace).expect("cases");
        every_quota_case_has_a_test(&workspace).expect("quota cases");
        every_field_has_a_test(&workspace).expect("fields");
        manifest_evidence_exists(&workspace).expect("manifests");
    }
}
