//! `kubectl holdfast ui`: serves a web console on loopback, with the user's own credentials
//! (`docs/design/plugin.md#web-console`).
//!
//! [`http`] checks each request, the page modules return a template's name and data, and [`render`] makes HTML of them.
//!
//! The command starts no browser, because other local users could read the token in the browser's arguments.

mod actions;
mod approval;
mod data;
mod download;
mod files;
mod http;
mod pages;
mod plot;
mod recovery;
mod render;
mod task;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::rc::Rc;

use anyhow::{Context as _, Result, anyhow};
use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use holdfast_api::SnapshotPolicy;
use holdfast_protocol::browse::digest;
use kube::api::ListParams;
use serde_json::json;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{LocalSet, spawn_local};

use crate::client::connect::{self, Connection, RequestInfo, scoped};
use crate::client::{failure, objects, tls};
use crate::diagnosis::operator::OperatorArgs;
use crate::terminal::output::print;
use crate::terminal::spinner;
use http::{Params, Reply};
use render::Page;
use task::Task;

/// The number of hexadecimal digits in the token.
const TOKEN_LENGTH: usize = 32;

const EXAMPLES: &str = "Prints a link, and serves the console until you press Ctrl-C. The console listens only on 127.0.0.1 and acts with \
your permissions. It opens on all namespaces if you may list them, unless you pass -n.

Examples:
  kubectl holdfast ui
  kubectl holdfast ui -n shop --port 8080";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Port to listen on. 0 selects a free port.
    #[arg(long, default_value_t = 0)]
    port: u16,
    #[command(flatten)]
    operator: OperatorArgs,
}

/// The state of one run of the console.
struct Console {
    connection: Connection,
    operator_namespace: String,
    /// Whether the user may list all namespaces.
    cluster_wide: bool,
    /// The first segment of every path.
    token: String,
    templates: minijinja::Environment<'static>,
    /// The most recently read scope, if it is large.
    cache: RefCell<Option<Rc<data::Data>>>,
    /// The actions of this run, in the order of their start.
    actions: RefCell<Vec<actions::Action>>,
    /// The pages that wait for a browse session, by URL.
    loading: RefCell<BTreeMap<String, Task<Page>>>,
}

/// Runs `ui` until the process is interrupted.
pub async fn run(flags: &connect::Args, args: &Args) -> Result<String> {
    let console = Rc::new(Console {
        operator_namespace: args.operator.operator_namespace.clone(),
        ..Console::new(flags.connect()?, flags.flags()).await?
    });
    let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, args.port))
        .await
        .with_context(|| format!("cannot listen on port {}: choose another with --port", args.port))?;

    let query = flags.namespace.as_ref().map(|name| format!("?ns={name}"));
    print(&format!(
        "Open http://{}/{}/{}\nAnyone on this computer who has the link can act as you. Press Ctrl-C to stop.\n",
        listener.local_addr()?,
        console.token,
        query.unwrap_or_default()
    ))?;
    let _pause = spinner::pause();

    serve(console, listener).await.context("the console stopped")?;
    Ok(String::new())
}

/// Answers the listener's requests.
async fn serve(console: Rc<Console>, listener: tokio::net::TcpListener) -> std::io::Result<()> {
    // The futures of the commands are not `Send`, which axum requires, so requests are passed to local tasks.
    let (sender, mut requests) = mpsc::unbounded_channel::<(Request, oneshot::Sender<Response>)>();
    let router = axum::Router::new().fallback(move |request: Request| {
        let (reply, response) = oneshot::channel();
        // A failure drops `reply`, which gives the error response below.
        let _ = sender.send((request, reply));
        async move {
            response
                .await
                .unwrap_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response())
        }
    });

    let local = LocalSet::new();
    local.spawn_local(async move {
        while let Some((request, reply)) = requests.recv().await {
            let console = Rc::clone(&console);
            spawn_local(async move {
                // The browser may have disconnected.
                let _ = reply.send(Box::pin(console.respond(request)).await);
            });
        }
    });

    local.run_until(axum::serve(listener, router).into_future()).await
}

impl Console {
    /// `flags` are appended to every command that a page shows. Fails if the cluster is unreachable or lacks Holdfast.
    async fn new(connection: Connection, flags: Vec<String>) -> Result<Self> {
        let policies = scoped::<SnapshotPolicy>(&connection, None);
        let cluster_wide = match policies.list(&ListParams::default().limit(1)).await {
            Ok(_) => true,
            Err(error) if RequestInfo::forbidden(&error) => false,
            // The chart can install the quota alone.
            Err(kube::Error::Api(status)) if status.code == 404 => true,
            Err(error) => return Err(objects::failed("list", "snapshotpolicies", None, error)),
        };

        let random = tls::random_secret().context("cannot generate a random token")?;
        Ok(Self {
            connection,
            operator_namespace: holdfast_api::names::OPERATOR_NAMESPACE.to_owned(),
            cluster_wide,
            token: digest(&random)[..TOKEN_LENGTH].to_owned(),
            templates: render::environment(flags)?,
            cache: RefCell::default(),
            actions: RefCell::default(),
            loading: RefCell::default(),
        })
    }

    /// The connection for commands in one namespace or, for `None`, in the default one.
    fn within(&self, namespace: Option<&str>) -> Connection {
        self.connection
            .in_namespace(namespace.unwrap_or(&self.connection.namespace))
    }

    /// Answers one request. Must run in a [`LocalSet`].
    async fn respond(self: Rc<Self>, request: Request) -> Response {
        let mut params = match http::admit(request, &self.token).await {
            Ok(params) => params,
            Err(refusal) => return http::secure(refusal.into_response()),
        };

        if !self.cluster_wide && params.get("ns").is_none() {
            params
                .values
                .insert("ns".to_owned(), self.connection.namespace.clone());
        }
        if params.reload {
            self.cache.take();
        }

        let (status, page) = match Box::pin(self.route(&params)).await {
            Ok(Reply::Page(page)) => (StatusCode::OK, page),
            Ok(Reply::Other(response)) => return http::secure(*response),
            Err(error) if failure::is_forbidden(&error) => {
                (StatusCode::FORBIDDEN, error_page(&error, &params))
            }
            Err(error) => (StatusCode::BAD_REQUEST, error_page(&error, &params)),
        };

        let shared = json!({
            "ns": params.namespace().unwrap_or_default(),
            "cluster_wide": self.cluster_wide,
            "page": params.page,
            "query": params.values,
            "has_actions": !self.actions.borrow().is_empty(),
        });
        http::secure(render::respond(&self.templates, status, page, shared))
    }

    async fn route(self: &Rc<Self>, params: &Params) -> Result<Reply> {
        if params.method == Method::POST {
            return match params.page.as_str() {
                "approve" => approval::approve(self, params).await,
                _ => actions::start(self, params).await,
            };
        }

        let page = match params.page.as_str() {
            "console.css" => return Ok(Reply::asset("text/css", include_str!("console.css"))),
            "icon.svg" => return Ok(Reply::asset("image/svg+xml", include_str!("icon.svg"))),
            "" => pages::overview(&*self.data(params).await?, params),
            "history" => pages::history(&*self.data(params).await?, params)?,
            "deletions" => pages::deletions(&*self.data(params).await?, params),
            "quota" => pages::quota(self, params).await?,
            "files" | "file" | "find" | "diff" => files::load(self, params).await?,
            "download" => return download::respond(self, params).await,
            "restore" => actions::restore_form(self, params).await?,
            "recovery" => recovery::review(self, params).await?,
            "activity" => actions::activity(self, params).await,
            "approve" => approval::review(self, params).await?,
            _ => return Err(anyhow!("there is no such page")),
        };
        Ok(Reply::Page(page))
    }
}

fn error_page(error: &anyhow::Error, params: &Params) -> Page {
    let message = format!("{error:#}");
    Page::new("error.html", json!({ "error": message, "back": params.back }))
}
