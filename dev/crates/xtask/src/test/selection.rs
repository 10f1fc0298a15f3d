//! Decides in which stage a test runs, and whether it can run on this machine.
//!
//! A test declares its prerequisites in its `ignore` attribute, as in `#[ignore = "slow, needs cluster, csi"]`. Plain
//! `cargo test` therefore reports it as ignored, and the declaration moves with the test.

use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow};
use clap::ValueEnum;

use super::stages::Stage;
use super::{Args, Engine};
use crate::cluster::loop_volume::FileSystem;
use crate::cluster::preflight::{self, can_install};
use crate::cluster::{Mode, has_go};
use crate::{cluster, sh};

/// The modules, at any depth, whose tests belong to [`Stage::Model`].
const MODEL_MODULES: [&str; 4] = ["model", "sweep", "differential", "properties"];

/// A prerequisite of a test, written in kebab case. CONTRIBUTING.md describes each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Need {
    Kopia,
    Restic,
    Sqlite,
    Redis,
    Postgres,
    Mariadb,
    Mongodb,
    Rocksdb,
    Weed,
    Tinyproxy,
    Rclone,
    Prometheus,
    Helm,
    Flux,
    Kro,
    LocalPath,
    Lua,
    Root,
    Xfs,
    Btrfs,
    StorageServers,
    #[value(name = "s3-servers")]
    S3Servers,
    ControlPlane,
    Cozystack,
    Velero,
    Cluster,
    LocalCluster,
    Csi,
    Databases,
    TwoNodes,
    Ipv6,
    Chromium,
}

impl Need {
    /// Why this run cannot provide the prerequisite, if so.
    pub fn unmet(self, args: &Args) -> Option<&'static str> {
        let unless = |met: bool, reason| (!met).then_some(reason);
        let any = |programs: &[&str]| programs.iter().copied().any(sh::available);
        let node = || args.mode() == Mode::Privileged;
        let external = args.kubeconfig.is_some();
        let micromamba = cluster::has_micromamba;
        match self {
            Self::Kopia => unless(args.allows(Engine::Kopia), "needs kopia"),
            Self::Restic => unless(
                args.allows(Engine::Restic) && (any(&["restic", "apt-get"]) || micromamba()),
                "needs restic",
            ),
            Self::Rclone => unless(any(&["rclone", "apt-get"]), "needs rclone"),
            Self::Sqlite => unless(any(&["sqlite3"]) || can_install(), "needs sqlite3"),
            Self::Redis => unless(any(&["redis-check-rdb"]) || can_install(), "needs redis-tools"),
            Self::Postgres => unless(
                cluster::image::postgres_installation().is_some(),
                "needs the Debian package postgresql",
            ),
            Self::Mariadb => unless(
                any(&["mariadb-install-db"]),
                "needs the Debian package mariadb-server",
            ),
            Self::Mongodb => unless(any(&["mongod"]), "needs mongod in PATH"),
            Self::Rocksdb => unless(any(&["ldb"]), "needs the Debian package rocksdb-tools"),
            Self::Weed => unless(any(&["weed"]) || micromamba(), "needs SeaweedFS or micromamba"),
            Self::S3Servers | Self::Prometheus => unless(micromamba(), "needs micromamba"),
            Self::Helm => unless(any(&["helm"]) || has_go(), "needs helm, micromamba or Go"),
            Self::Flux => unless(has_go(), "needs Go or micromamba to build Flux"),
            Self::Kro => unless(has_go(), "needs Go or micromamba to build kro"),
            Self::Lua => unless(any(&["lua5.1"]) || can_install(), "needs lua5.1"),
            Self::Root => unless(preflight::is_privileged(), "needs root with all capabilities"),
            Self::Xfs => unless(FileSystem::Xfs.can_mount(), "needs to format and mount XFS"),
            Self::Btrfs => unless(FileSystem::Btrfs.can_mount(), "needs to format and mount btrfs"),
            Self::StorageServers | Self::Chromium | Self::Tinyproxy => {
                unless(can_install(), "needs root and apt-get")
            }
            Self::Cozystack => unless(
                std::env::var_os("HOLDFAST_E2E_COZYSTACK").is_some(),
                "needs HOLDFAST_E2E_COZYSTACK",
            ),
            Self::Velero => unless(
                std::env::var_os("HOLDFAST_E2E_VELERO").is_some(),
                "needs HOLDFAST_E2E_VELERO",
            ),
            Self::Cluster => unless(external || node(), "needs a node or --kubeconfig"),
            Self::LocalCluster => unless(!external && node(), "needs a local node"),
            Self::ControlPlane => unless(!external, "needs a local control plane (no --kubeconfig)"),
            Self::Databases => Self::LocalCluster.unmet(args).or(unless(
                cluster::image::postgres_installation().is_some()
                    && Path::new(cluster::image::SQLITE).exists(),
                "needs the Debian packages postgresql and sqlite3",
            )),
            Self::Ipv6 => Self::LocalCluster.unmet(args).or(unless(
                Path::new("/proc/sys/net/ipv6").exists(),
                "needs a kernel with IPv6",
            )),
            Self::LocalPath => Self::LocalCluster
                .unmet(args)
                .or_else(|| unless(has_go(), "needs Go or micromamba to build local-path")),
            Self::Csi | Self::TwoNodes => Self::LocalCluster
                .unmet(args)
                .or_else(|| unless(has_go(), "needs Go or micromamba to build the CSI driver")),
        }
    }

    /// Installs the prerequisite if it is a program, and returns the programs to add to `PATH`.
    pub fn install(self, workspace: &Path) -> Result<Vec<PathBuf>> {
        Ok(match self {
            Self::Kopia => vec![cluster::tools::kopia()?],
            Self::Restic => vec![cluster::restic()?],
            Self::Tinyproxy => vec![cluster::tinyproxy()?],
            Self::Rclone => vec![cluster::rclone()?],
            Self::Prometheus => vec![cluster::prometheus()?],
            Self::Flux => vec![cluster::flux(workspace)?],
            Self::Kro => vec![cluster::kro(workspace)?],
            Self::LocalPath => vec![cluster::local_path(workspace)?],
            Self::Lua => vec![cluster::lua()?],
            Self::Sqlite => cluster::sqlite().map(|()| Vec::new())?,
            Self::Redis => cluster::redis().map(|()| Vec::new())?,
            Self::Weed => cluster::weed()?.into_iter().collect(),
            // The quota tests take their RBAC rules from the chart.
            Self::Helm | Self::ControlPlane => vec![cluster::helm(workspace)?],
            Self::StorageServers => cluster::storage_servers()?,
            Self::S3Servers => cluster::s3_servers()?,
            Self::Chromium => cluster::chromium().map(|_| Vec::new())?,
            Self::Root
            | Self::Xfs
            | Self::Btrfs
            | Self::Cozystack
            | Self::Velero
            | Self::Cluster
            | Self::LocalCluster
            | Self::Csi
            | Self::Databases
            | Self::Postgres
            | Self::Mariadb
            | Self::Mongodb
            | Self::Rocksdb
            | Self::Ipv6
            | Self::TwoNodes => Vec::new(),
        })
    }
}

/// For each missing program that tests of the default tier need, a line that says how to install it.
pub fn installation_hints(args: &Args) -> Vec<String> {
    let hints = [
        (Need::Sqlite, "apt-get install sqlite3"),
        (Need::Lua, "apt-get install lua5.1"),
        (Need::Weed, cluster::INSTALL_MICROMAMBA),
    ];
    let describe = |(need, remedy): (Need, &str)| {
        Some(format!(
            "Every test that {} is skipped. To install it: {remedy}",
            need.unmet(args)?
        ))
    };
    hints.into_iter().filter_map(describe).collect()
}

/// A test function with its declaration.
#[derive(Debug)]
pub struct Test {
    /// The nextest binary ID, such as `holdfast-core::model`.
    pub binary: String,
    pub name: String,
    pub needs: Vec<Need>,
    /// Whether the test runs only with `--full` or a name filter.
    pub slow: bool,
    /// Whether a scenario runs on both engines even without `--full`.
    pub both_engines: bool,
}

impl Test {
    /// Parses `declaration`, the reason in the test's `ignore` attribute. Fails on an unknown word.
    pub fn new(binary: &str, name: &str, declaration: &str) -> Result<Self> {
        let words = || declaration.split([' ', ',']);
        let need = |word| {
            Need::from_str(word, false)
                .map_err(|_| anyhow!("`{word}` in #[ignore] is not a prerequisite: see CONTRIBUTING.md"))
        };
        Ok(Self {
            binary: binary.to_owned(),
            name: name.to_owned(),
            needs: words()
                .filter(|word| !["", "slow", "both-engines", "needs"].contains(word))
                .map(need)
                .collect::<Result<_>>()?,
            slow: words().any(|word| word == "slow"),
            both_engines: words().any(|word| word == "both-engines"),
        })
    }

    pub fn stage(&self) -> Stage {
        let needs = |need| self.needs.contains(&need);
        if needs(Need::TwoNodes) {
            Stage::TwoNodes
        } else if needs(Need::Ipv6) {
            Stage::Ipv6
        } else if needs(Need::Cluster) {
            Stage::E2e
        } else if needs(Need::ControlPlane) {
            Stage::ControlPlane
        } else if needs(Need::StorageServers) || needs(Need::S3Servers) {
            Stage::Backends
        } else if MODEL_MODULES.iter().any(|module| self.is_in(module)) {
            Stage::Model
        } else {
            Stage::Unit
        }
    }

    /// Whether the test's binary or one of its enclosing modules is named `module`.
    pub fn is_in(&self, module: &str) -> bool {
        let modules = self.name.rsplit("::").skip(1);
        self.binary.split("::").chain(modules).any(|part| part == module)
    }

    /// Why this run skips the test, if so. A missing prerequisite is named even if the test is also slow.
    pub fn skip_reason(&self, args: &Args) -> Option<String> {
        let is_too_slow = self.slow && !args.full && args.filter.is_empty();
        let unmet = self.needs.iter().find_map(|need| need.unmet(args));
        match (is_too_slow, unmet) {
            (false, unmet) => unmet.map(str::to_owned),
            (true, None) => Some("slow, only with --full".to_owned()),
            (true, Some(unmet)) => Some(format!("slow, and {unmet}")),
        }
    }

    /// Whether a scenario runs on `engine`. `allowed` has the engines of this run, in order of preference.
    pub fn runs_on(&self, engine: Engine, allowed: &[Engine], full: bool) -> bool {
        if self.needs.contains(&Need::Kopia) {
            engine == Engine::Kopia
        } else if self.needs.contains(&Need::Restic) {
            engine == Engine::Restic
        } else if self.both_engines || full {
            allowed.contains(&engine)
        } else {
            allowed.first() == Some(&engine)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn declaration_decides_the_stage_before_the_module_does() -> Result<()> {
        for (name, declaration, stage) in [
            ("sweep", "needs kopia, root", Stage::Unit),
            ("deletion::sweep::test", "", Stage::Model),
            ("model::test", "needs control-plane", Stage::ControlPlane),
            ("test", "slow, needs cluster, csi", Stage::E2e),
            ("test", "needs cluster, two-nodes", Stage::TwoNodes),
            ("test", "needs cluster, ipv6", Stage::Ipv6),
        ] {
            assert_eq!(Test::new("binary", name, declaration)?.stage(), stage);
        }
        assert!(Test::new("binary", "test", "needs kopja").is_err());
        Ok(())
    }

    #[test]
    fn slow_test_runs_with_full_or_by_name() -> Result<()> {
        let test = Test::new("binary", "test", "slow")?;
        let runs = |full, filter| {
            test.skip_reason(&Args {
                full,
                filter,
                ..Args::default()
            })
            .is_none()
        };
        assert!(!runs(false, vec![]));
        assert!(runs(true, vec![]));
        assert!(runs(false, vec!["test".into()]));
        Ok(())
    }

    #[test]
    fn slow_test_does_not_hide_a_missing_prerequisite() -> Result<()> {
        let args = Args {
            engine: Some(Engine::Restic),
            ..Args::default()
        };
        let test = Test::new("binary", "test", "slow, needs kopia")?;
        assert_eq!(test.skip_reason(&args).as_deref(), Some("slow, and needs kopia"));
        Ok(())
    }

    #[test]
    fn declaration_and_tier_decide_the_engines_of_a_scenario() -> Result<()> {
        let both = &Engine::ALL[..];
        let restic = &[Engine::Restic][..];
        for (declaration, allowed, full, expected) in [
            ("needs cluster", both, false, &[Engine::Kopia][..]),
            ("needs cluster", both, true, both),
            ("needs cluster", restic, false, restic),
            ("needs cluster, restic", both, true, restic),
            ("both-engines, needs cluster", both, false, both),
            ("both-engines, needs cluster", restic, false, restic),
        ] {
            let test = Test::new("binary", "test", declaration)?;
            let mut engines = Engine::ALL.to_vec();
            engines.retain(|engine| test.runs_on(*engine, allowed, full));
            assert_eq!(engines, expected, "{declaration}");
        }
        Ok(())
    }
}
