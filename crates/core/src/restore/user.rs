//! Chooses the user of a restore that names none (`docs/design/restores.md#choice-of-user`).
//!
//! Root keeps the owners of the files. Any other user becomes the owner of all of them.

const ROOT_UID: i64 = 0;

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
    /// That container's user at the time of the backup, if its user or `fsGroup` has changed since.
    pub former: Option<i64>,
    /// `None` if the application is unknown.
    pub access: Option<FileAccess>,
    /// The user that the backups run as.
    pub backup: i64,
}

impl Users {
    /// The UID to restore as where root is allowed, which is 0 for root. `None` if [`Self::needs_new_owner`] and no
    /// one user can own all files.
    #[must_use]
    pub fn choose(&self) -> Option<i64> {
        // Root keeps the recorded owners, so it cannot restore files that need a new owner.
        if self.may_need_root() && !self.needs_new_owner() {
            Some(ROOT_UID)
        } else {
            self.choose_without_root()
        }
    }

    /// Like [`Self::choose`], where root is not allowed. Also `None` if the restore needs root.
    #[must_use]
    pub fn choose_without_root(&self) -> Option<i64> {
        if self.needs_new_owner() {
            self.new_owner()
        } else {
            self.non_root_owner()
        }
    }

    /// Whether the recorded owners could lock the application out, because it has changed its IDs since the backup.
    #[must_use]
    pub fn needs_new_owner(&self) -> bool {
        let Some(former) = self.former else {
            return false;
        };
        let Some(user) = self.application else {
            return false;
        };

        if self.access == Some(FileAccess::OneUser) {
            return self.owners.iter().any(|owner| *owner != user);
        }

        // An application that still runs as root also seems to have a new user when it gets a non-root sidecar.
        former > ROOT_UID && former != user && self.owners.contains(&former)
    }

    /// The application's user, unless another container could lose access to its files.
    fn new_owner(&self) -> Option<i64> {
        if self.owners.iter().all(|owner| self.may_replace(*owner)) {
            self.application
        } else {
            None
        }
    }

    /// Whether the application's user can take over the files of `owner` without locking a container out.
    fn may_replace(&self, owner: i64) -> bool {
        if self.former == Some(owner) || self.application == Some(owner) {
            return true;
        }

        match self.access {
            Some(FileAccess::OneUser) => true,
            Some(FileAccess::Root) => owner == ROOT_UID,
            Some(FileAccess::ByOwner) | None => false,
        }
    }

    /// Whether a restore could fail without root. The operator cannot look into the target volume, which may have
    /// directories that other users own or a root directory that only root can write to. Both are ruled out only if the
    /// whole application runs as one non-root user, who also owns every file to restore.
    fn may_need_root(&self) -> bool {
        match (self.access, self.application) {
            (Some(FileAccess::OneUser), Some(user)) if user > ROOT_UID => {
                self.owners.iter().any(|owner| *owner != user)
            }
            _ => true,
        }
    }

    /// The non-root user who can own all restored files without locking the application out of any, if there is one.
    fn non_root_owner(&self) -> Option<i64> {
        let application = self.application.filter(|user| *user > ROOT_UID);
        let backup = Some(self.backup).filter(|user| *user > ROOT_UID);
        let Some(&first) = self.owners.first() else {
            // The owners are unknown. The backups' user is a safe guess only if access does not depend on the owner.
            if self.access == Some(FileAccess::ByOwner) {
                return application;
            }
            return application.or(backup);
        };

        if first > ROOT_UID && self.owners.iter().all(|owner| *owner == first) {
            return Some(first);
        }

        // The files belong to root or to several users, so the restore changes the owner of some.
        match self.access? {
            FileAccess::OneUser => application,
            FileAccess::Root => {
                // Root can use files of any owner, so only the non-root users have to agree.
                let owners = self.owners.iter().copied().filter(|owner| *owner > ROOT_UID);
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
