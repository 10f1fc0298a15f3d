//! Checks that no kubectl command in the documentation can address another operator's resources.
//!
//! kubectl resolves a name such as `restore` to one of the CRDs that have it. K8up, Velero and the MariaDB operator
//! use some of the same names as Holdfast.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};

const VERBS: &str = "annotate delete describe edit explain get label patch wait";
const AMBIGUOUS: &str = "snapshot snapshots restore restores repository repositories clusterrepository \
                         clusterrepositories maintenance maintenances";

/// Fails with a list of the kubectl commands in Markdown files that use an ambiguous resource name.
pub fn commands_are_unambiguous(workspace: &Path) -> Result<()> {
    let mut found = Vec::new();
    for file in super::links::files(workspace)? {
        if file.extension().is_some_and(|extension| extension == "md") {
            let page = file.strip_prefix(workspace).unwrap_or(&file).display();
            let text = fs::read_to_string(&file)?;
            found.extend(ambiguous(&text).map(|command| format!("`kubectl {command}` in {page}")));
        }
    }
    ensure!(
        found.is_empty(),
        "ambiguous resource names: {}; write a short name such as kopiasnap or kopiarestore, or add the API group",
        found.join(", ")
    );
    Ok(())
}

/// The arguments of each kubectl command in `text` that uses an ambiguous resource name.
fn ambiguous(text: &str) -> impl Iterator<Item = &str> {
    text.split("kubectl ")
        .skip(1)
        .filter_map(|rest| rest.split(['`', '\n', '|', '#']).next())
        .filter(|command| !command.starts_with("holdfast"))
        .filter(|command| resources(command).any(|name| AMBIGUOUS.split(' ').any(|known| known == name)))
}

/// The resource types that the first argument after the verb names.
fn resources(command: &str) -> impl Iterator<Item = &str> {
    let words: Vec<&str> = command.split_whitespace().collect();
    let verb = words
        .iter()
        .position(|word| VERBS.split(' ').any(|verb| verb == *word));
    let resource = verb.and_then(|verb| {
        let after_verb = words[verb..].windows(2);
        let mut arguments = after_verb.filter(|pair| !matches!(pair[0], "-n" | "-l" | "-o" | "-f"));
        Some(arguments.find(|pair| !pair[1].starts_with('-'))?[1])
    });
    resource
        .into_iter()
        .flat_map(|list| list.split(','))
        .filter_map(|name| name.split('/').next()?.split(".spec").next())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bare_resource_names_are_reported() {
        for command in [
            "-n a wait restore/b",
            "delete -n a snapshots --all",
            "get -A pvc,repositories",
            "explain restore.spec.options",
        ] {
            let text = format!("Run `kubectl {command}` now.");
            assert_eq!(ambiguous(&text).collect::<Vec<_>>(), [command]);
        }
        let unambiguous = "kubectl holdfast undelete snapshot/a
            kubectl -n restore get kopiasnap snapshot
            kubectl get restores.kopiur.home-operations.com";
        assert_eq!(ambiguous(unambiguous).next(), None);
    }
}
