//! Chooses and connects through the proxy for the API server.
//!
//! The rules are kubectl's, which come from Go's `golang.org/x/net/http/httpproxy`. The matchers of kube and hyper-util
//! differ from them in loopback addresses, ports and wildcards.

use std::net::IpAddr;

use anyhow::{Context as _, Result};
use http::Uri;
use http::uri::Authority;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::SocksV5;
use hyper_util::rt::TokioExecutor;
use ipnet::IpNet;
use kube::client::ConfigExt as _;
use kube::{Client, Config};
use percent_encoding::percent_decode_str;
use tower::{BoxError, ServiceBuilder};

/// Returns the proxy that the environment variables select for `server`. `variable` reads one of them.
///
/// # Errors
/// If the selected proxy is not a supported URL.
pub fn from_environment(server: &Uri, variable: impl Fn(&str) -> Option<String>) -> Result<Option<Uri>> {
    let (name, default_port) = match server.scheme_str() {
        Some("http") => ("HTTP_PROXY", 80),
        _ => ("HTTPS_PROXY", 443),
    };
    let host = server.host().unwrap_or_default().to_lowercase();
    let port = server.port_u16().unwrap_or(default_port);

    let no_proxy = read_setting("NO_PROXY", &variable)
        .unwrap_or_default()
        .to_lowercase();
    let is_direct = host == "localhost"
        || address(&host).is_some_and(|address| address.is_loopback())
        || no_proxy
            .split(',')
            .any(|entry| excludes(entry.trim(), &host, port));
    if is_direct {
        return Ok(None);
    }

    read_setting(name, &variable)
        .map(|url| parse(name, &url))
        .transpose()
}

/// The value of the variable `name` or, if that is unset or empty, of its lowercase form.
fn read_setting(name: &str, variable: &impl Fn(&str) -> Option<String>) -> Option<String> {
    let values = [variable(name), variable(&name.to_lowercase())];
    values.into_iter().flatten().find(|value| !value.is_empty())
}

/// Whether one entry of `NO_PROXY` matches the server. A malformed entry matches nothing.
fn excludes(entry: &str, host: &str, port: u16) -> bool {
    if entry == "*" {
        return true;
    }

    // A bare IPv6 address can end in what looks like a port.
    let entry = match address(entry) {
        Some(_) => entry,
        None => entry.strip_suffix(&format!(":{port}")).unwrap_or(entry),
    };
    if let Some(server) = address(host) {
        return address(entry) == Some(server)
            || entry.parse::<IpNet>().is_ok_and(|net| net.contains(&server));
    }

    let domain = entry
        .strip_prefix("*.")
        .or(entry.strip_prefix('.'))
        .unwrap_or(entry);
    !domain.is_empty() && (host == entry || host.ends_with(&format!(".{domain}")))
}

fn address(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

/// Parses the proxy URL in `setting` into the form that [`client`] needs. The scheme defaults to `http`.
///
/// # Errors
/// If the URL is malformed or has another scheme. The message omits the URL, which may contain a password.
pub fn parse(setting: &str, url: &str) -> Result<Uri> {
    normalize(url).with_context(|| {
        format!("{setting} is not a valid proxy URL: use SCHEME://[USER:PASSWORD@]HOST:PORT with the scheme http, https or \
             socks5, and percent-encode special characters in the password")
    })
}

fn normalize(url: &str) -> Option<Uri> {
    let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
    let (scheme, default_port) = match scheme.to_lowercase().as_str() {
        "http" => ("http", 80),
        "https" => ("https", 443),
        // The proxy resolves the server's name with either scheme.
        "socks5" | "socks5h" => ("socks5", 1080),
        _ => return None,
    };

    let authority: Authority = rest.trim_end_matches('/').parse().ok()?;
    // kube ends the credentials at the first `@`, but a user name is often an email address.
    let credentials = authority
        .as_str()
        .rsplit_once('@')
        .map_or_else(String::new, |(text, _)| text.replace('@', "%40") + "@");

    let port = authority.port_u16().unwrap_or(default_port);
    format!("{scheme}://{credentials}{}:{port}", authority.host())
        .parse()
        .ok()
}

/// Builds a client that sends every request, including a port-forward, through `config.proxy_url`.
pub fn client(config: Config) -> Result<Client> {
    let standard = Client::try_from(config.clone())?;
    let socks = config
        .proxy_url
        .as_ref()
        .filter(|url| url.scheme_str() == Some("socks5"));
    let credentials = socks.and_then(|url| Some(url.authority()?.as_str().split_once('@')?.0));
    let Some((url, credentials)) = socks.zip(credentials) else {
        return Ok(standard);
    };

    // kube's own connector does not authenticate to a SOCKS proxy.
    let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
    let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_connect_timeout(config.connect_timeout);
    let tunnel = SocksV5::new(url.clone(), tcp).with_auth(decode(user), decode(password));
    let connector = config.rustls_https_connector_with_connector(tunnel)?;

    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.auth_layer()?)
        .layer(config.extra_headers_layer()?)
        .map_err(BoxError::from)
        .service(hyper_util::client::legacy::Client::builder(TokioExecutor::new()).build(connector));
    Ok(Client::new(service, config.default_namespace).with_valid_until(*standard.valid_until()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxy(server: &str, variables: &[(&str, &str)]) -> Option<Uri> {
        let variable = |name: &str| Some(variables.iter().find(|entry| entry.0 == name)?.1.to_owned());
        from_environment(&server.parse().unwrap(), variable).unwrap()
    }

    #[test]
    fn no_proxy_and_loopback_exclude_the_same_servers_as_in_kubectl() {
        for (server, no_proxy, is_direct) in [
            ("localhost:6443", "", true),
            ("127.0.0.2", "", true),
            ("[::1]:6443", "", true),
            ("api.corp.test", "", false),
            ("api.corp.test", "proxy.test", false),
            ("api.corp.test:6443", ",<local>, CORP.test,", true),
            ("api.corp.test", "orp.test", false),
            ("api.corp.test", "*.corp.test", true),
            ("api.corp.test", ".corp.test", true),
            ("corp.test", ".corp.test", false),
            ("corp.test", "corp.test:443", true),
            ("corp.test:6443", "corp.test:443", false),
            ("10.1.2.3", "a,*", true),
            ("10.1.2.3:6443", "10.0.0.0/8", true),
            ("10.1.2.3:6443", "10.1.2.3:6443", true),
            ("10.1.2.3", "10.2.0.0/16,2.3", false),
            ("[fd00::1]", "[fd00::1]:443", true),
            ("[fd00::1]", "fd00::1:443", false),
        ] {
            let variables = [("HTTPS_PROXY", "proxy.test"), ("no_proxy", no_proxy)];
            let found = proxy(&format!("https://{server}"), &variables);
            assert_eq!(found.is_none(), is_direct, "{server} with {no_proxy}");
        }
    }

    #[test]
    fn scheme_of_the_server_selects_the_variable() {
        let variables = [
            ("HTTP_PROXY", "a"),
            ("http_proxy", "b"),
            ("HTTPS_PROXY", ""),
            ("https_proxy", "socks5h://c/"),
        ];
        assert_eq!(proxy("http://api", &variables).unwrap(), "http://a:80/");
        assert_eq!(proxy("https://api", &variables).unwrap(), "socks5://c:1080/");
        assert_eq!(proxy("https://api", &variables[..2]), None);
    }

    #[test]
    fn invalid_url_is_reported_without_its_password() {
        for url in ["ftp://me:hunter2@proxy", "http://me:hunter2/x@proxy"] {
            let error = format!("{:#}", parse("HTTPS_PROXY", url).unwrap_err());
            assert!(
                error.starts_with("HTTPS_PROXY") && !error.contains("hunter2"),
                "{error}"
            );
        }
    }
}
