//! Chooses the user of a restore that names none (`docs/design/backups.md#choice-of-user`).
//!
//! Root keeps the owners of the files. Any other user becomes the owner of all of them.

/// How the containers that write to a volume get access to its files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileAccess {
    /// All containers run as the same non-root user.
    OneUser,
    /// A container runs as root and overrides file permissions, or its user is unknown. Its processes may also run as
    /// any owner of the files.
    Root,
    /// A container runs as root without `DAC_OVERRIDE`, or the containers run as several non-root users.
    ByOwner,
}

impl FileAccess {
    /// The name in a snapshot's tag and in a Restore's status.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::OneUser => "OneUser",
            Self::Root => "Root",
            Self::ByOwner => "ByOwner",
        }
    }

    /// The reverse of [`Self::as_str`].
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        [Self::OneUser, Self::Root, Self::ByOwner]
            .into_iter()
            .find(|access| access.as_str() == name)
    }
}

/// What is known about the users of a snapshot. All IDs are UIDs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Users {
    /// The owners of the files to restore, in any order and possibly repeated. Empty if they are unknown.
    pub owners: Vec<i64>,
    /// The user of the application's main container.
    pub application: Option<i64>,
    /// `None` if the application is unknown.
    pub access: Option<FileAccess>,
    /// The user that the backups run as.
    pub backup: i64,
}

impl Users {
    /// The UID to restore as, which is 0 for root. `None` if the restore needs root, and root is not allowed.
    #[must_use]
    pub fn choose(&self, allows_root: bool) -> Option<i64> {
        if allows_root && self.may_need_root() {
            Some(0)
        } else {
            self.without_root()
        }
    }

    /// The target is not visible before the Job starts. Only an application with one user cannot have left directories
    /// of other users there, or rely on a volume that only root can write to.
    fn may_need_root(&self) -> bool {
        let is_one_user = self.access == Some(FileAccess::OneUser);
        let user = self.application.filter(|user| is_one_user && *user > 0);
        user.is_none_or(|user| self.owners.iter().any(|owner| *owner != user))
    }

    fn without_root(&self) -> Option<i64> {
        let application = self.application.filter(|user| *user > 0);
        let backup = Some(self.backup).filter(|user| *user > 0);
        let Some(&first) = self.owners.first() else {
            return application.or(backup.filter(|_| self.access != Some(FileAccess::ByOwner)));
        };
        if first > 0 && self.owners.iter().all(|owner| *owner == first) {
            return Some(first);
        }
        match self.access? {
            FileAccess::OneUser => application,
            FileAccess::Root => {
                let owners = self.owners.iter().copied().filter(|owner| *owner > 0);
                let mut users = owners.chain(application);
                match users.next() {
                    Some(user) => users.all(|other| other == user).then_some(user),
                    None => backup,
                }
            }
            FileAccess::ByOwner => None,
        }
    }
}
