//! `kubectl holdfast quota capabilities`: shows how each installed backup strategy deletes and prunes data.

use anyhow::Result;
use comfy_table::{Table, presets};
use holdfast_api::names;
use holdfast_quota_core::StrategyKind;
use holdfast_quota_core::capability::{Capabilities, Effective, effective, known};
use http::StatusCode;
use kube::api::Api;
use kube::core::{DynamicObject, PartialObjectMeta};
use kube::discovery::{ApiResource, Scope};
use serde::Serialize;
use serde_with::skip_serializing_none;

use super::read::list_request;
use crate::client::connect::{Connection, RequestInfo, list};
use crate::terminal::output::Output;
use crate::terminal::style::Style;

/// Arguments of `quota capabilities`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Additional API group to search for backup strategies. Can be repeated.
    #[arg(long = "group", value_name = "API GROUP")]
    groups: Vec<String>,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

/// The output of the command.
#[derive(Debug, Default, Serialize)]
pub struct CapabilitiesReport {
    /// The installed strategies.
    pub strategies: Vec<Strategy>,
    /// Messages about data that could not be read.
    pub notes: Vec<String>,
}

/// One strategy.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Strategy {
    /// API group.
    pub group: String,
    /// Kind.
    pub kind: String,
    /// Name; absent if the CRD is installed but has no objects.
    pub name: Option<String>,
    /// How the driver treats stored data.
    #[serde(flatten)]
    pub capabilities: Capabilities,
    /// `builtIn`, `annotation` or `unknown`.
    pub source: &'static str,
    /// Why the capabilities annotation is ignored.
    pub error: Option<String>,
}

impl Strategy {
    /// Resolves the capabilities of a strategy with the given annotation.
    pub fn of(group: &str, kind: &str, name: Option<&str>, annotation: Option<&str>) -> Self {
        let strategy = StrategyKind {
            group: group.to_owned(),
            kind: kind.to_owned(),
        };
        let Effective { capabilities, error } = effective(&strategy, annotation);
        let source = if annotation.is_some() && error.is_none() {
            "annotation"
        } else {
            known(&strategy).map_or("unknown", |_| "builtIn")
        };

        Self {
            group: strategy.group,
            kind: strategy.kind,
            name: name.map(str::to_owned),
            capabilities,
            source,
            error: error.map(|error| error.to_string()),
        }
    }
}

/// Runs `quota capabilities`.
pub async fn run(connection: &Connection, args: &Args, style: Style) -> Result<String> {
    let mut report = CapabilitiesReport::default();
    let groups = std::iter::once(names::STRATEGY_GROUP).chain(args.groups.iter().map(String::as_str));
    for group in groups {
        collect_group(connection, group, &mut report).await?;
    }

    match args.output {
        Output::Json | Output::Yaml | Output::Name => args.output.serialize(&report),
        Output::Table | Output::Wide => Ok(table(&report, style)),
    }
}

/// Adds the strategies of every kind in an API group.
async fn collect_group(connection: &Connection, group: &str, report: &mut CapabilitiesReport) -> Result<()> {
    let request = RequestInfo {
        verb: "get",
        plural: "API groups",
        name: None,
        namespace: None,
    };
    let discovered = match kube::discovery::group(&connection.client, group).await {
        Ok(discovered) => discovered,
        Err(kube::Error::Api(status)) if status.code == StatusCode::NOT_FOUND => {
            report.notes.push(format!("API group {group} is not installed"));
            return Ok(());
        }
        Err(kube::Error::Discovery(_)) => {
            report.notes.push(format!("API group {group} is not installed"));
            return Ok(());
        }
        Err(error) => return Err(request.failed(error)),
    };

    let mut kinds = discovered.recommended_resources();
    kinds.sort_by(|(a, _), (b, _)| a.kind.cmp(&b.kind));
    for (resource, capabilities) in kinds {
        match capabilities.scope {
            Scope::Cluster => collect_kind(connection, group, &resource, report).await?,
            // Strategies are cluster-scoped.
            Scope::Namespaced => {}
        }
    }
    Ok(())
}

async fn collect_kind(
    connection: &Connection,
    group: &str,
    resource: &ApiResource,
    report: &mut CapabilitiesReport,
) -> Result<()> {
    let api: Api<PartialObjectMeta<DynamicObject>> = Api::all_with(connection.client.clone(), resource);
    let request = list_request(&resource.plural);
    let objects = match list(&api).await {
        Ok(objects) => objects,
        Err(error) if RequestInfo::forbidden(&error) => {
            report.notes.push(format!(
                "no permission to list {}.{group}: showing built-in capabilities, which an \
                     annotation may override",
                resource.plural
            ));
            Vec::new()
        }
        Err(error) => return Err(request.failed(error)),
    };

    report.strategies.extend(
        objects
            .iter()
            .map(|object| strategy(group, &resource.kind, object)),
    );
    if objects.is_empty() {
        report
            .strategies
            .push(Strategy::of(group, &resource.kind, None, None));
    }
    Ok(())
}

fn strategy(group: &str, kind: &str, object: &PartialObjectMeta<DynamicObject>) -> Strategy {
    let annotations = object.metadata.annotations.as_ref();
    Strategy::of(
        group,
        kind,
        object.metadata.name.as_deref(),
        annotations
            .and_then(|all| all.get(names::CAPABILITIES))
            .map(String::as_str),
    )
}

fn yes_or_no(value: bool) -> &'static str {
    if value { "yes" } else { "no" }
}

/// Renders the report as a table.
pub fn table(report: &CapabilitiesReport, style: Style) -> String {
    let mut text = String::new();
    if !report.strategies.is_empty() {
        let mut table = Table::new();
        table.load_style(presets::NOTHING).set_header([
            "STRATEGY",
            "NAME",
            "DELETES DATA",
            "PRUNES AFTER BACKUP",
            "SOURCE",
        ]);
        for strategy in &report.strategies {
            table.add_row([
                strategy.kind.as_str(),
                strategy.name.as_deref().unwrap_or("-"),
                yes_or_no(strategy.capabilities.deletes_data),
                yes_or_no(strategy.capabilities.prunes_after_backup),
                strategy.source,
            ]);
        }
        text.push_str(&format!("{}\n", table.trim_fmt()));
    }

    for strategy in &report.strategies {
        if let Some(error) = &strategy.error {
            text.push_str(&format!(
                "\n{} {} {}: ignoring invalid annotation {}: {error}\n",
                style.bad("error:"),
                strategy.kind,
                strategy.name.as_deref().unwrap_or_default(),
                names::CAPABILITIES
            ));
        }
    }

    for note in &report.notes {
        text.push_str(&format!("\n{} {note}\n", style.waits("note:")));
    }
    text
}
