//! Finds the API server, the credentials and the proxy that kubectl would use.

use std::path::Path;

use anyhow::{Context as _, Result, anyhow};
use kube::Config;
use kube::config::{ExecAuthCluster, Kubeconfig};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::proxy;

const ADVICE: &str = "cannot load the cluster configuration: check --kubeconfig and --context";

/// Loads a context of the kubeconfig. Without flags or a kubeconfig, falls back to the pod's ServiceAccount.
///
/// # Errors
/// If the kubeconfig is unreadable or lacks the context, or if the URL of the server or its proxy is invalid.
pub fn load(path: Option<&Path>, context: Option<&str>) -> Result<Config> {
    let mut config = match read(path).context(ADVICE)? {
        Some(file) => select(file, context).context(ADVICE)?,
        None if context.is_none()
            && let Ok(config) = Config::incluster() =>
        {
            config
        }
        None => return Err(anyhow!("no kubeconfig file exists").context(ADVICE)),
    };

    if config.proxy_url.is_none() {
        config.proxy_url = proxy::from_environment(&config.cluster_url, |name| std::env::var(name).ok())?;
    }
    Ok(config)
}

/// Whether there is a current context or a ServiceAccount. Also true for an unreadable file, which [`load`] reports.
pub fn selects_cluster(path: Option<&Path>) -> bool {
    match read(path) {
        Ok(Some(file)) => file.current_context.is_some_and(|name| !name.is_empty()),
        Ok(None) => Config::incluster().is_ok(),
        Err(_) => true,
    }
}

/// Reads `path`, or else the files in `KUBECONFIG` or `~/.kube/config`. Like kubectl, ignores those that do not exist,
/// except `path`. Returns `None` if no file remains.
fn read(path: Option<&Path>) -> Result<Option<Kubeconfig>> {
    if let Some(path) = path {
        return Ok(Some(Kubeconfig::read_from(path)?));
    }

    let paths = match std::env::var_os("KUBECONFIG").filter(|list| !list.is_empty()) {
        Some(list) => std::env::split_paths(&list).collect::<Vec<_>>(),
        None => std::env::home_dir()
            .iter()
            .map(|home| home.join(".kube/config"))
            .collect(),
    };

    let mut merged: Option<Kubeconfig> = None;
    // A path that cannot be checked is read, so that its error is reported.
    for path in paths.iter().filter(|path| path.try_exists().unwrap_or(true)) {
        merged = Some(merged.unwrap_or_default().merge(Kubeconfig::read_from(path)?)?);
    }
    Ok(merged)
}

/// Replaces [`Config::from_custom_kubeconfig`], which compares `NO_PROXY` with the proxy instead of the server, and
/// fails on values that kubectl accepts, such as one with a trailing comma.
fn select(file: Kubeconfig, context: Option<&str>) -> Result<Config> {
    let name = context
        .or(file.current_context.as_deref())
        .context("the kubeconfig has no current context")?;
    let context = file
        .contexts
        .into_iter()
        .find(|entry| entry.name == name)
        .and_then(|entry| entry.context)
        .with_context(|| format!("the kubeconfig has no context {name}"))?;

    let cluster_entry = file
        .clusters
        .into_iter()
        .find(|entry| entry.name == context.cluster)
        .and_then(|entry| entry.cluster)
        .with_context(|| format!("the kubeconfig has no cluster {}", context.cluster))?;
    let user = file
        .auth_infos
        .into_iter()
        .find(|entry| Some(&entry.name) == context.user.as_ref());
    // The conversion reads the certificate authority from its file or from the inline data.
    let cluster = ExecAuthCluster::try_from(&cluster_entry)?;

    let server = cluster.server.as_deref().unwrap_or_default();
    let mut config = Config::new(server.parse().context("the cluster's server is not a URL")?);
    config.default_namespace = context.namespace.unwrap_or(config.default_namespace);
    config.accept_invalid_certs = cluster.insecure_skip_tls_verify == Some(true);
    config.tls_server_name.clone_from(&cluster.tls_server_name);

    if let Some(pem) = &cluster.certificate_authority_data {
        let certificates = CertificateDer::pem_slice_iter(pem)
            .map(|der| der.map(|der| der.to_vec()))
            .collect::<Result<_, _>>();
        config.root_cert = Some(certificates.context("the cluster's certificate authority is invalid")?);
    }
    if let Some(url) = cluster.proxy_url.as_deref().filter(|url| !url.is_empty()) {
        config.proxy_url = Some(proxy::parse("proxy-url", url)?);
    }

    config.auth_info = user.and_then(|entry| entry.auth_info).unwrap_or_default();
    if let Some(exec) = &mut config.auth_info.exec
        && exec.provide_cluster_info
    {
        exec.cluster = Some(cluster);
    }
    Ok(config)
}
