//! The serve operation: runs kopia's web UI with the login from a mounted Secret.

use crate::failure::{Failed, failure};
use crate::log::log;
use holdfast_engine::Password;
use holdfast_engine::kopia::Connection;
use holdfast_protocol::outcome::{Failure, FailureClass, OperationResult};
use std::net::SocketAddr;
use std::path::Path;

pub(crate) fn run(
    repository: &mut Connection,
    address: SocketAddr,
    read_only: bool,
    login: Option<&str>,
) -> Result<OperationResult, Failed> {
    let login = match login {
        Some(directory) => Some((
            read(directory, "username")?,
            Password::new(read(directory, "password")?),
        )),
        None => None,
    };

    log(&format!("starting kopia's web UI on {address}"));
    repository.serve(address, read_only, login)?;
    Ok(OperationResult::None)
}

fn read(directory: &str, name: &str) -> Result<String, Failure> {
    let bytes = std::fs::read(Path::new(directory).join(name)).unwrap_or_default();
    let text = holdfast_protocol::text::decode(&bytes).unwrap_or_default();
    match text.trim_end_matches(['\n', '\r']) {
        "" => Err(failure(
            FailureClass::InvalidWork,
            format!("the web UI's {name} is empty or unreadable. Check the Secret of spec.server.auth"),
        )),
        value => Ok(value.to_owned()),
    }
}
