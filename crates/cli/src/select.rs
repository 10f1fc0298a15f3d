//! Selects the held mass deletion (wave) that `approve` or `reject` acts on, and summarizes it for
//! confirmation.
//!
//! The repository argument may be omitted only if a single repository has held deletions.

use std::fmt::Write as _;

use anyhow::{Result, bail};
use holdfast_api::shared::RepositoryKind;
use holdfast_api::{ClusterRepository, Repository};
use holdfast_core::deletion::RepositoryKey;
use jiff::Timestamp;
use kube::Api;

use crate::connect::{Connection, RequestInfo};
use crate::style::{Style, ago, bytes};
use crate::target::Target;
use crate::waves::{self, Wave, WaveList, without_commands};

/// Finds the wave of `object`, or the only visible wave. Fails if there are several.
pub async fn find_wave(connection: &Connection, object: Option<&str>) -> Result<WaveList> {
    let found = match object {
        Some(object) => find_by_key(connection, &Target::repository(object, &connection.namespace)?).await?,
        None => waves::find(connection, Some(&connection.namespace), None).await?,
    };
    at_most_one(found)
}

fn at_most_one(found: WaveList) -> Result<WaveList> {
    if found.waves.len() > 1 {
        let names: Vec<String> = found.waves.iter().map(Wave::object).collect();
        bail!(
            "several repositories have held deletions; specify one of: {}",
            names.join(", ")
        );
    }
    Ok(found)
}

async fn find_by_key(connection: &Connection, key: &RepositoryKey) -> Result<WaveList> {
    let client = connection.client.clone();
    let request = RequestInfo::get_repository(key);
    let wave = match key {
        RepositoryKey::Repository { namespace, name } => {
            let api: Api<Repository> = Api::namespaced(client, namespace);
            let found = api.get(name).await.map_err(|error| request.failed(error))?;
            let kind = RepositoryKind::Repository;
            waves::wave(kind, &found.metadata, &found.spec, found.status.as_ref())
        }
        RepositoryKey::ClusterRepository { name } => {
            let api: Api<ClusterRepository> = Api::all(client);
            let found = api.get(name).await.map_err(|error| request.failed(error))?;
            let kind = RepositoryKind::ClusterRepository;
            waves::wave(
                kind,
                &found.metadata,
                &found.spec.repository,
                found.status.as_ref(),
            )
        }
    };
    let mut found = WaveList::default();
    if let Some(mut wave) = wave {
        waves::count_held(connection, &mut wave, &mut found.notes).await?;
        found.waves.push(wave);
    }
    Ok(found)
}

/// The output when no deletion is held.
pub fn nothing_held(object: Option<&str>, namespace: &str, notes: &[String]) -> String {
    let mut text = match object {
        Some(object) => format!("{object} has no held deletions.\n"),
        None => format!("No deletion is held in namespace {namespace}.\n"),
    };
    for note in notes {
        _ = writeln!(text, "note: {note}");
    }
    text
}

/// Summarizes the wave's Snapshot counts, size and namespaces.
pub fn summary(wave: &Wave, notes: &[String], now: Timestamp, style: Style) -> String {
    let mut text = format!(
        "{}, held since {}\n  {}\n",
        style.bad(&wave.title()),
        ago(wave.since, now),
        without_commands(&wave.message)
    );
    match &wave.held {
        Some(held) => {
            _ = writeln!(text, "  {} Snapshots, {}", held.count, bytes(held.bytes));
            for (namespace, count) in &held.namespaces {
                _ = writeln!(text, "    {namespace:<30} {count}");
            }
        }
        None => text.push_str("  The Snapshots cannot be counted.\n"),
    }
    for note in notes {
        _ = writeln!(text, "{} {note}", style.waits("note:"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::waves::tests::{MESSAGE, repository, wave_of};

    #[test]
    fn several_waves_require_repository_argument() {
        let wave = |name| wave_of(&repository("a", name, "True", MESSAGE)).unwrap();
        let found = WaveList {
            waves: vec![wave("one"), wave("two")],
            notes: Vec::new(),
        };
        let text = at_most_one(found).unwrap_err().to_string();
        assert!(
            text.contains("repository/one -n a, repository/two -n a"),
            "{text}"
        );
    }

    #[test]
    fn summary_lists_namespaces() {
        let mut wave = wave_of(&repository("a", "main", "True", MESSAGE)).unwrap();
        wave.held = Some(waves::Held {
            count: 12,
            bytes: 2_048,
            namespaces: [("a".to_owned(), 12)].into(),
            newest: None,
        });
        let now = "2026-01-02T03:10:00Z".parse().unwrap();
        let text = summary(&wave, &["x".to_owned()], now, Style::PLAIN);
        assert!(
            text.starts_with("repository a/main, held since 10 min ago\n"),
            "{text}"
        );
        assert!(
            text.contains("12 Snapshots, 2.0 KiB") && text.contains("note: x"),
            "{text}"
        );
        assert!(!text.contains("kubectl"), "{text}");
    }
}
