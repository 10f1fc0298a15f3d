//! Tests who owns repository maintenance.

use holdfast_core::periodic::maintenance::lease::{Found, Lease, Takeover, lease};

#[test]
fn only_force_replaces_owner() {
    use Takeover::{Force, Never, Prompt};
    for takeover in [Never, Prompt, Force] {
        assert_eq!(lease(Found::Unsupported, "we", takeover), Lease::Owned);
        assert_eq!(lease(Found::Unowned, "we", takeover), Lease::Claim);
        assert_eq!(lease(Found::Owner("we"), "we", takeover), Lease::Owned);
        let expected = match takeover {
            Force => Lease::Claim,
            Never | Prompt => Lease::Yield,
        };
        assert_eq!(lease(Found::Owner("they"), "we", takeover), expected);
    }
}
