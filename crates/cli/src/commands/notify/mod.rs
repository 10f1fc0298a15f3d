//! `kubectl holdfast notify`: checks all namespaces once, sends the changes to a webhook, and pings a heartbeat URL if
//! monitoring works (`docs/design/plugin.md#notifications`).

mod changes;
mod check;
mod compact;
mod endpoints;
mod message;
mod state;
#[cfg(test)]
mod tests;

use std::time::Duration;

use anyhow::Result;

use self::changes::Changes;
use self::check::Check;
use self::endpoints::Endpoints;
use self::state::State;
use crate::client::clock;
use crate::client::connect::Connection;
use crate::terminal::output::print;

/// Minutes between the runs of the chart's CronJob.
const INTERVAL_MINUTES: i64 = 10;

const HELP: &str = "Reads the environment variables WEBHOOK_URL, SLACK_WEBHOOK_URL, HEARTBEAT_URL and CA_BUNDLE. Set -n to the operator's namespace.
To set up notifications, set the Helm value notifications.secretName instead of running this command.";

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    /// Seconds to wait before a second check, which must confirm each change before it is sent.
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    confirm_after: u64,
}

pub async fn run(connection: &Connection, args: &Args) -> Result<String> {
    let endpoints = Endpoints::new(|name| std::env::var(name).ok())?;
    notify(connection, args, &endpoints).await
}

async fn notify(connection: &Connection, args: &Args, endpoints: &Endpoints) -> Result<String> {
    let minute_of_hour = clock::now().as_second() / 60 % 60;
    let is_first_of_hour = minute_of_hour < INTERVAL_MINUTES;
    let mut state = match State::read(connection).await {
        Ok(state) => state,
        Err(error) => {
            // Without the state, only the clock can keep the message from repeating on every run.
            if is_first_of_hour {
                endpoints
                    .send(&format!("Holdfast cannot check the backups: {error:#}"))
                    .await?;
            }
            return Err(error);
        }
    };

    let stored_errors = state.errors.clone();
    let mut check = Check::run(connection).await;
    check.follow_losses(&mut state.errors);
    let mut changes = Changes::between(&state.errors, &check);
    if !changes.is_empty() {
        tokio::time::sleep(Duration::from_secs(args.confirm_after)).await;
        check = Check::run(connection).await;
        check.follow_losses(&mut state.errors);
        changes.confirm(&Changes::between(&state.errors, &check));
    }

    let now = clock::now();
    changes.apply(&mut state.errors);
    if let Some(text) = message::compose(&state, &changes, &check, now) {
        print(&text)?;
        // The state is written only after the delivery, so the next run repeats a message that was not delivered.
        endpoints.send(&text).await?;
        state.sent_at = Some(now);
        state.write(connection).await?;
    } else if state.errors != stored_errors {
        state.write(connection).await?;
    }

    if is_heartbeat_due(&check, endpoints) {
        endpoints.ping().await?;
    }
    Ok(format!(
        "The check found {}.\n",
        message::count(check.errors.len())
    ))
}

/// Whether a run that has delivered its message sends the heartbeat. Without a webhook, only a missing heartbeat can
/// report an error.
fn is_heartbeat_due(check: &Check, endpoints: &Endpoints) -> bool {
    if endpoints.has_webhook() {
        check.has_completed()
    } else {
        check.errors.is_empty()
    }
}
