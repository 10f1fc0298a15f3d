//! Changes a stored tree as a [`Patch`] says. Only the listings that lead to a change are written again.

use super::objects::{DATA, Failure};
use super::stored::{Outcome, Stored};
use super::tree::Tree;
use super::volume;
use crate::EngineError;
use crate::backup::exclusions::Directory;
use crate::backup::live::{Capture, Content, Patch, Slot};
use crate::kopia::entry::Status;
use crate::kopia::metadata::Record;
use crate::restore::Handle;
use rayon::prelude::*;
use std::ffi::{OsStr, OsString};

impl Tree<'_> {
    /// The `handle` is absent if the directory has been moved or deleted by now.
    pub(super) fn amend(
        &self,
        handle: Option<&Handle>,
        directory: &Directory,
        earlier: Option<Stored>,
        patch: Patch,
    ) -> Result<Option<Stored>, EngineError> {
        let own = patch.listing.as_ref().map(|listing| {
            let record = Record::new(&listing.found, self.volume.device, listing.attributes.clone());
            (Status::of(&listing.found), record)
        });
        let earlier = match (earlier, handle) {
            // The walk has missed a directory that was elsewhere at the time.
            (None, Some(handle)) if own.is_none() => Some(self.store(handle, directory, None)?),
            (earlier, _) => earlier,
        };
        let Some(own) = own.or_else(|| earlier.as_ref().map(|stored| stored.own.clone())) else {
            return Ok(None);
        };

        let earlier = earlier.map(Stored::into_outcomes);
        let entries = patch
            .entries(earlier.as_ref().map(|all| all.keys().cloned().collect()))
            .into_iter();
        let mut earlier = earlier.unwrap_or_default();
        let entries: Vec<_> = entries
            .map(|(name, slot)| (earlier.remove(&name), name, slot))
            .collect();
        let amend = |(earlier, name, slot): (_, OsString, _)| {
            let outcome = self.amend_entry(handle, directory, &name, earlier, slot);
            outcome.map(|outcome| Some((name, outcome?))).transpose()
        };
        let outcomes = entries
            .into_par_iter()
            .filter_map(amend)
            .collect::<Result<_, _>>()?;
        Stored::write(self.objects, own, outcomes).map(Some)
    }

    fn amend_entry(
        &self,
        handle: Option<&Handle>,
        directory: &Directory,
        name: &OsStr,
        earlier: Option<Outcome>,
        slot: Option<Slot>,
    ) -> Result<Option<Outcome>, EngineError> {
        let read =
            || match handle.and_then(|handle| Some((handle, self.volume.find(handle, directory, name)?))) {
                Some((handle, listed)) => self.outcome(handle, directory, listed, None),
                None => Ok(None),
            };
        match slot {
            None if earlier.is_none() => read(),
            None | Some(Slot::Earlier) => Ok(earlier),
            Some(Slot::Absent) => Ok(None),
            Some(Slot::Directory(patch)) => {
                let opened = handle.and_then(|handle| volume::open_directory(handle, name).ok());
                let earlier = earlier.and_then(Outcome::into_directory);
                let stored = self.amend(
                    opened.as_ref(),
                    &directory.child(directory.path.join(name)),
                    earlier,
                    *patch,
                )?;
                Ok(stored.map(|stored| Outcome::Directory(stored.into())))
            }
            Some(Slot::File(capture)) => match self.captured(name, *capture, earlier.as_ref()) {
                Ok(None) => Ok(read()?.or(earlier)),
                Ok(outcome) => Ok(outcome),
                Err(failure) => self.skip_or_fail(&directory.path.join(name), false, failure),
            },
        }
    }

    /// `None` if the file has to be opened by its name.
    fn captured(
        &self,
        name: &OsStr,
        capture: Capture,
        earlier: Option<&Outcome>,
    ) -> Result<Option<Outcome>, Failure> {
        let status = Status::of(&capture.found);
        let read = earlier.and_then(|outcome| match outcome {
            Outcome::File(read, object, _) if *read == status && capture.may_be_read() => Some(*object),
            Outcome::File(..) | Outcome::Special(_) | Outcome::Skipped(_) | Outcome::Directory(_) => None,
        });
        let object = match (read, &capture.content) {
            (Some(object), _) => object,
            (None, Content::Copy(file) | Content::Open(file)) => {
                return self
                    .read_file(name, file, &capture.found, capture.attributes)
                    .map(Some);
            }
            (None, Content::Named) => return Ok(None),
            (None, Content::Link(target)) => {
                self.objects.write(DATA, target.as_os_str().as_encoded_bytes())?
            }
            (None, Content::Uploaded(id)) => id
                .parse()
                .map_err(|_| std::io::Error::other("invalid object ID"))?,
        };
        let record = Record::new(&capture.found, self.volume.device, capture.attributes);
        Ok(Some(Outcome::File(status, object, record)))
    }
}
