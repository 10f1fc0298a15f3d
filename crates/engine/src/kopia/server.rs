//! Runs kopia's web UI for an open repository.

use super::Connection;
use super::command::{Access, Call};
use crate::{EngineError, Password};
use std::net::SocketAddr;

const CONTEXT: &str = "cannot run kopia's web UI";

impl Connection {
    /// Serves plain HTTP on `address` until kopia exits. `login` is a username and a password.
    ///
    /// # Errors
    /// If the repository cannot be opened or kopia fails, for example because the address is in use.
    pub fn serve(
        &mut self,
        address: SocketAddr,
        read_only: bool,
        login: Option<(String, Password)>,
    ) -> Result<(), EngineError> {
        let access = if read_only {
            Access::ReadOnly
        } else {
            self.connect_for_writing(CONTEXT)?;
            Access::ReadWrite
        };

        // A kopia server runs maintenance if it is the owner, and backs up the sources of its own host. No
        // namespace can have this hostname.
        let identity = [
            "repository",
            "set-client",
            "--username=ui",
            "--hostname=holdfast_ui",
        ];
        self.session.run_checked(&Call::new(CONTEXT, access, identity))?;

        let fixed = [
            "server",
            "start",
            "--ui",
            "--insecure",
            "--no-grpc",
            "--no-control-api",
            "--no-persistent-logs",
            "--refresh-interval=5m",
        ];
        let mut call = Call::new(CONTEXT, access, fixed).throttled();
        call.arguments.push(format!("--address=http://{address}").into());

        if let Some((username, password)) = login {
            call.arguments
                .push(format!("--server-username={username}").into());
            self.session.add_secret("KOPIA_SERVER_PASSWORD", password);
        } else {
            let flags = [
                "--without-password",
                "--allow-extremely-dangerous-unauthenticated-server-on-the-network",
            ];
            call.arguments.extend(flags.map(Into::into));
        }

        self.session.run_checked(&call).map(drop)
    }
}
