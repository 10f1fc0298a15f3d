//! Parses `KIND/NAME` command-line arguments. As in kubectl, a kind can be singular, plural or a short name.

use anyhow::{Context as _, Result, ensure};
use holdfast_api::{ClusterRepository, DeletedSnapshot, Repository, Snapshot, SnapshotPolicy};
use holdfast_core::deletion::RepositoryKey;
use kube::Resource;

use crate::client::kinds::Kind;

/// Returns the name in `KIND/NAME` or `KIND.GROUP/NAME`, if the argument names an object of the kind `K`.
fn name_of<K: Resource<DynamicType = ()>>(text: &str) -> Option<&str> {
    let (prefix, name) = text.split_once('/')?;
    let found = Kind::named(prefix).ok()?;
    let is_in_group = prefix
        .split_once('.')
        .is_none_or(|(_, group)| group == found.resource.group);

    (found.is::<K>() && is_in_group && !name.is_empty() && !name.contains('/')).then_some(name)
}

/// Reads one item of a comma-separated list, which a user may have typed with spaces.
pub fn item(text: &str) -> Result<String, std::convert::Infallible> {
    Ok(text.trim().to_owned())
}

/// Whether `kind` is one of kubectl's names for a PersistentVolumeClaim.
pub fn is_pvc(kind: &str) -> bool {
    matches!(
        kind.to_lowercase().as_str(),
        "pvc" | "persistentvolumeclaim" | "persistentvolumeclaims"
    )
}

/// Reads `repository/NAME` or `clusterrepository/NAME`.
pub fn repository(text: &str, namespace: &str) -> Result<RepositoryKey> {
    // `approve` deletes data, so a name that both kinds could have is never guessed.
    ensure!(
        text.contains('/'),
        "{text:?} has no kind: use repository/{text} or clusterrepository/{text}"
    );

    if let Some(name) = name_of::<ClusterRepository>(text) {
        return Ok(RepositoryKey::ClusterRepository {
            name: name.to_owned(),
        });
    }

    let name = name_of::<Repository>(text).with_context(|| {
        format!("{text:?} is not a repository: use repository/NAME or clusterrepository/NAME")
    })?;
    Ok(RepositoryKey::Repository {
        namespace: namespace.to_owned(),
        name: name.to_owned(),
    })
}

/// Reads `NAME`, `snapshot/NAME` or `deletedsnapshot/NAME`.
pub fn any_snapshot(text: &str) -> Result<String> {
    with_optional_kind::<Snapshot>(name_of::<DeletedSnapshot>(text).unwrap_or(text))
}

/// Reads `NAME` or `snapshotpolicy/NAME`.
pub fn policy(text: &str) -> Result<String> {
    with_optional_kind::<SnapshotPolicy>(text)
}

fn with_optional_kind<K: Resource<DynamicType = ()>>(text: &str) -> Result<String> {
    let kind = K::kind(&());
    let name = name_of::<K>(text).unwrap_or(text);
    ensure!(
        !name.contains('/'),
        "{text:?} is not a {kind}: use NAME or {}/NAME",
        kind.to_lowercase()
    );
    Ok(name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kind_aliases_are_accepted() {
        for text in [
            "x",
            "Snapshots/x",
            "kopiasnap/x",
            "delsnap/x",
            "snapshot.kopiur.home-operations.com/x",
        ] {
            assert_eq!(any_snapshot(text).unwrap(), "x");
        }
        assert_eq!(policy("kopiasp/x").unwrap(), "x");
        assert_eq!(
            repository("kopiarepo/x", "a").unwrap().to_string(),
            "repository a/x"
        );
        assert_eq!(
            repository("kopiacrepo/x", "a").unwrap().to_string(),
            "clusterrepository x"
        );
        for bad in ["pod/x", "snapshot.longhorn.io/x", "snapshot/", "snapshot/a/b"] {
            any_snapshot(bad).expect_err(bad);
        }
    }

    #[test]
    fn parse_errors_show_expected_form() {
        let message = |text| repository(text, "a").unwrap_err().to_string();
        assert!(message("snapshot/x").contains("repository/NAME"));
        assert!(message("x").contains("use repository/x"));
        let error = policy("pvc/x").unwrap_err().to_string();
        assert!(error.ends_with("use NAME or snapshotpolicy/NAME"), "{error}");
    }
}
