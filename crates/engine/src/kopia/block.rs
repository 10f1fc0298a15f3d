//! Backs up a block volume by streaming it to kopia's standard input.
//!
//! kopia saves a complete snapshot whenever its input ends. After a read error, the pipe therefore stays open until
//! kopia has been killed.

use super::Connection;
use super::backup::{BackupInput, create_arguments};
use super::command::Output;
use super::output::TAG_DEVICE_SIZE;
use crate::block::{self, CHUNK, Device, IMAGE};
use crate::{BackupRequest, EngineError, ErrorClass, SnapshotInfo};
use std::io::{self, PipeWriter, Read as _, Write as _};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

impl Connection {
    pub(super) fn snapshot_device(&self, request: &BackupRequest) -> Result<SnapshotInfo, EngineError> {
        let context = "the backup failed";
        let device = Device::source(request)?;
        let size = device.size();
        if let Some(counter) = &self.backup_progress {
            counter.add_total(size);
        }

        let result = self.stream_device(context, request, device)?;
        self.created_snapshot(context, request, &result)
    }

    fn stream_device(
        &self,
        context: &str,
        request: &BackupRequest,
        device: Device,
    ) -> Result<Output, EngineError> {
        // With `--stdin-file`, the path only names the snapshot's root directory.
        let root = holdfast_protocol::source_dir(&request.cluster);
        let mut arguments = create_arguments(request, Path::new(&root), None);
        arguments.push(format!("--stdin-file={IMAGE}").into());
        arguments.push(format!("--tags={TAG_DEVICE_SIZE}:{}", device.size()).into());

        let (input, pipe) =
            io::pipe().map_err(|cause| EngineError::new(ErrorClass::Failed, context, cause, "Try again"))?;
        let cancel = &AtomicBool::new(false);
        thread::scope(|scope| {
            let feeder = scope
                .spawn(move || feed(device, pipe).inspect_err(|_| cancel.store(true, Ordering::Relaxed)));
            let result = self.run_backup(context, arguments, BackupInput::Stream(&input, cancel));
            // Ends the feeder if kopia has exited early.
            drop(input);
            match feeder.join() {
                Ok(Err(failure)) => Err(block::unreadable(request, &failure.cause)),
                // The caller compares the sizes.
                Ok(Ok(())) | Err(_) => result,
            }
        })
    }
}

/// An error of the device.
struct ReadFailure {
    cause: io::Error,
    /// Stays open, so that kopia does not take the data so far for the whole image.
    _pipe: PipeWriter,
}

/// Copies the device into the pipe and closes it.
fn feed(mut device: Device, mut pipe: PipeWriter) -> Result<(), ReadFailure> {
    let mut buffer = vec![0; CHUNK];
    loop {
        let length = match device.read(&mut buffer) {
            Ok(length) => length,
            Err(cause) if cause.kind() == io::ErrorKind::Interrupted => continue,
            Err(cause) => return Err(ReadFailure { cause, _pipe: pipe }),
        };
        // A write fails only if kopia has exited, and its own error says why.
        if length == 0 || pipe.write_all(&buffer[..length]).is_err() {
            return Ok(());
        }
    }
}
