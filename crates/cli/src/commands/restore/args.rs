//! The flags of `kubectl holdfast restore`.

use holdfast_core::command::Command;

use crate::backups::restore_user::RestoreUser;
use crate::backups::selection::Selection;
use crate::client::arguments;
use crate::recovery::protection::Setting;
use crate::recovery::storage::StorageFlags;
use crate::terminal::namespaces::NamespaceFlags;
use crate::terminal::submit::Flags;

const EXAMPLES: &str = "Examples:
  kubectl holdfast restore --all                          # every missing PVC, such as after `init --existing`
  kubectl holdfast restore --all -A                       # the same for every namespace, which is created if needed
  kubectl holdfast restore wiki --to wiki-copy            # the newest backup, into a new PVC
  kubectl holdfast restore wiki --path home.md            # one file, back into the original PVC
  kubectl holdfast restore wiki --at 2026-03-01 --to old  # the last backup by the end of that day
  kubectl holdfast restore snapshot/wiki-x7k2p --to wiki-copy --dry-run -o yaml";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, mut_arg("source", optional_with_all), arg = misplaced_path())]
pub struct Args {
    #[command(flatten)]
    pub backup: Selection,
    /// Restore every PVC that has backups but is missing or was re-created, and protect it as before. Shows a plan first.
    #[arg(long, conflicts_with_all = ["source", "pvc", "to", "path", "overwrite", "skip_existing", "delete_extra", "size", "name"])]
    pub all: bool,
    #[command(flatten)]
    pub namespaces: NamespaceFlags,
    /// With --all, confirm that the original namespace or cluster is permanently gone. The restored PVCs then get the
    /// policies and schedules that their backups record. By default, the command asks.
    #[arg(long, requires = "all", conflicts_with = "source")]
    pub original_gone: bool,
    /// With --all, let the recorded retention prune existing backups. Review it in the plan first. By default, the command asks.
    #[arg(
        long,
        value_name = "SETTING",
        value_delimiter = ',',
        requires = "all",
        conflicts_with = "source"
    )]
    pub confirm: Vec<Setting>,
    /// With --all, roll back these PVCs if they were re-created without their data. This stops their applications, takes
    /// a safety backup and replaces all files. By default, the command asks.
    #[arg(
        long,
        value_name = "[NAMESPACE/]PVC",
        value_delimiter = ',',
        value_parser = arguments::item,
        requires = "all",
        conflicts_with = "source"
    )]
    pub overwrite_pvc: Vec<String>,
    /// The PVC to write to, which is created if it does not exist. Defaults to the PVC that was backed up.
    /// Another namespace needs the consent of the backup's namespace, and its own access to the repository.
    #[arg(long, value_name = "[NAMESPACE/]PVC")]
    pub to: Option<String>,
    /// Restore only this file or directory, relative to the volume's root, as `ls` shows it. No wildcards.
    /// An SQLite database is restored with its log. Can be repeated.
    #[arg(long, allow_hyphen_values = true)]
    pub path: Vec<String>,
    /// Merge the backup into a PVC that has data: overwrite files, and keep those that are not in the backup. This can
    /// corrupt a database; use `rollback` for one. The default with --path.
    #[arg(long, conflicts_with = "skip_existing")]
    pub overwrite: bool,
    /// Merge the backup into a PVC that has data, and write only the missing files.
    #[arg(long, conflicts_with = "delete_extra")]
    pub skip_existing: bool,
    /// Overwrite files, and delete those that are not in the backup. With --path, only inside those directories, and the
    /// logs of those databases.
    #[arg(long)]
    pub delete_extra: bool,
    /// Size of a new PVC, such as 10Gi. Defaults to the size of the original PVC.
    #[arg(long)]
    pub size: Option<String>,
    #[command(flatten)]
    pub storage: StorageFlags,
    #[command(flatten)]
    pub user: RestoreUser,
    /// Do not ask for confirmation. With --all, whatever needs a separate question is left out.
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub flags: Flags,
}

impl Args {
    /// The command that writes these backups to the same target in the same way.
    pub fn with_backups(&self, backups: &[String]) -> Command {
        let command = Command::new("restore")
            .args(backups)
            .options("--to", &self.to)
            .options("--path", &self.path)
            .flag_if("--overwrite", self.overwrite)
            .flag_if("--skip-existing", self.skip_existing)
            .flag_if("--delete-extra", self.delete_extra)
            .options("--size", &self.size)
            .options("--storage-class", &self.storage.storage_class)
            .flag_if("--dry-run", self.flags.dry_run.is_some())
            .flag_if("--yes", self.yes);
        self.user.add_to(command)
    }
}

/// `download` takes a path after its source, so users try the same here.
fn misplaced_path() -> clap::Arg {
    let reject =
        |path: &str| Err::<String, _>(format!("to restore a file or directory, write --path {path}"));
    clap::Arg::new("PATH").hide(true).value_parser(reject)
}

fn optional_with_all(source: clap::Arg) -> clap::Arg {
    source
        .required(false)
        .required_unless_present("all")
        .conflicts_with_all(["all_namespaces", "system_namespaces"])
        .default_value_if("all", "true", "")
}
