//! Sends requests to the webhook and the heartbeat URL. Errors never contain a URL, because it is a credential.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use holdfast_core::command::Command;
use http::header::CONTENT_TYPE;
use reqwest::{Certificate, Client, RequestBuilder, redirect};
use url::Url;

use crate::client::MANAGER;

const WEBHOOK_URL: &str = "WEBHOOK_URL";
const SLACK_WEBHOOK_URL: &str = "SLACK_WEBHOOK_URL";
const HEARTBEAT_URL: &str = "HEARTBEAT_URL";
const CA_BUNDLE: &str = "CA_BUNDLE";

/// Maximum bytes of the text of a chat message. Discord rejects more than 2,000 characters.
const MAX_CHAT_BYTES: usize = 1900;
const TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The administrator's URLs, of which at least one is set.
pub struct Endpoints {
    client: Client,
    webhook: Option<Url>,
    slack: Option<Url>,
    heartbeat: Option<Url>,
}

impl Endpoints {
    /// Reads the URLs and the CA bundle through `variable`, which returns the value of an environment variable.
    ///
    /// # Errors
    /// If no URL is set, or a URL or the CA bundle is invalid.
    pub fn new(variable: impl Fn(&str) -> Option<String>) -> Result<Self> {
        let setting = |name| variable(name).filter(|value| !value.trim().is_empty());
        let url = |name| setting(name).map(|text| parse(name, &text)).transpose();
        let webhook = url(WEBHOOK_URL)?;
        let slack = url(SLACK_WEBHOOK_URL)?;
        let heartbeat = url(HEARTBEAT_URL)?;
        ensure!(
            webhook.is_some() || slack.is_some() || heartbeat.is_some(),
            "none of {WEBHOOK_URL}, {SLACK_WEBHOOK_URL} and {HEARTBEAT_URL} is set: create the Secret that the \
             Helm value notifications.secretName names, with at least one of these keys"
        );

        // A redirect, such as one to a login page, would drop the message and still end in success.
        let mut client = Client::builder()
            .redirect(redirect::Policy::none())
            .timeout(TIMEOUT)
            .user_agent(MANAGER);

        if let Some(pem) = setting(CA_BUNDLE) {
            let certificates = Certificate::from_pem_bundle(pem.as_bytes()).unwrap_or_default();
            ensure!(
                !certificates.is_empty(),
                "{CA_BUNDLE} is invalid: set it to certificates in PEM format"
            );
            client = client.tls_certs_merge(certificates);
        }

        let client = client.build().context("cannot create an HTTP client")?;
        Ok(Self {
            client,
            webhook,
            slack,
            heartbeat,
        })
    }

    /// Whether [`Self::send`] reaches anyone.
    pub fn has_webhook(&self) -> bool {
        self.webhook.is_some() || self.slack.is_some()
    }

    /// Posts the text to each webhook. Fails if neither of two attempts at one of them gets a 2xx status.
    pub async fn send(&self, text: &str) -> Result<()> {
        let mut result = Ok(());
        if let Some(url) = &self.webhook {
            result = deliver(WEBHOOK_URL, url, || {
                self.post(url, "text/plain; charset=utf-8", text)
            })
            .await;
        }

        // A failure of the first webhook must not keep the message from the second.
        if let Some(url) = &self.slack {
            let body = slack_body(text);
            let delivery = deliver(SLACK_WEBHOOK_URL, url, || {
                self.post(url, "application/json", &body)
            })
            .await;
            result = result.and(delivery);
        }
        result
    }

    fn post(&self, url: &Url, content_type: &'static str, body: &str) -> RequestBuilder {
        self.client
            .post(url.clone())
            .header(CONTENT_TYPE, content_type)
            .body(body.to_owned())
    }

    /// Gets the heartbeat URL, if there is one. Fails if neither of two attempts gets a 2xx status.
    pub async fn ping(&self) -> Result<()> {
        let Some(url) = &self.heartbeat else { return Ok(()) };
        deliver(HEARTBEAT_URL, url, || self.client.get(url.clone())).await
    }
}

/// The JSON that Slack, Mattermost and Discord accept. The text is a code block without the characters that end it or
/// start Slack's markup, so that a tenant's text can neither mention users nor disguise a link.
fn slack_body(text: &str) -> String {
    let text = text.replace('`', "'").replace('<', "‹");
    let (shown, rest) = text.split_at(text.floor_char_boundary(MAX_CHAT_BYTES));
    let end = if rest.is_empty() {
        String::new()
    } else {
        format!("…\nFor the rest: {}", Command::new("doctor").all_namespaces())
    };
    serde_json::json!({ "text": format!("```\n{}{end}\n```", shown.trim_end()) }).to_string()
}

fn parse(name: &str, text: &str) -> Result<Url> {
    let url = Url::parse(text)
        .ok()
        .filter(|url| ["http", "https"].contains(&url.scheme()));
    url.with_context(|| format!("{name} is invalid: set it to a URL that starts with https:// or http://"))
}

async fn deliver(name: &str, url: &Url, request: impl Fn() -> RequestBuilder) -> Result<()> {
    if attempt(request()).await.is_ok() {
        return Ok(());
    }

    tokio::time::sleep(RETRY_DELAY).await;
    attempt(request()).await.map_err(|error| {
        // A certificate error names the host, which is the secret part of some services' URLs.
        let cause = format!("{error:#}").replace(url.host_str().unwrap_or("HOST"), "HOST");
        anyhow!("the request to {name} failed: {cause}; check the URL, the proxy settings and {CA_BUNDLE}")
    })
}

async fn attempt(request: RequestBuilder) -> Result<()> {
    let status = request
        .send()
        .await
        .map_err(reqwest::Error::without_url)?
        .status();
    ensure!(status.is_success(), "the server responded with {status}");
    Ok(())
}
