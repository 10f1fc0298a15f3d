//! Recognizes common storage failures in the error text of kopia, rustic and their HTTP clients
//! (`docs/design/engines.md#storage-backends`).

mod response;

use crate::ErrorClass::{
    self, CredentialsRefused, Failed, InvalidPassword, NotInitialized, RepositoryFull, Unreachable,
};
use crate::backend::auth;
use crate::error::NO_REPOSITORY_ADVICE;
pub(crate) use response::Response;

/// The advice for a storage error whose cause is unknown.
pub(crate) const STORAGE_ADVICE: &str = "Check the state and the logs of the repository's storage";

/// The fix for a server that neither accepts nor refuses connections.
pub(crate) const NO_ANSWER_ADVICE: &str = "Check that the server is running, that the host and port are correct, and \
    that no NetworkPolicy or firewall blocks the Job's pod";

/// The message of `EACCES`, in lowercase.
pub(crate) const PERMISSION_DENIED: &str = "permission denied";

/// The messages of `ENOSPC` and `EDQUOT`, in lowercase.
const NO_SPACE: &[&str] = &["no space left on device", "disk quota exceeded"];

/// The message of `ECONNREFUSED`, in lowercase.
pub(crate) const CONNECTION_REFUSED: &str = "connection refused";

/// S3's code and message for a request whose time differs too much from the server's, in lowercase.
const CLOCK_SKEW: &[&str] = &[
    "requesttimetooskewed",
    "difference between the request time and the",
];

/// Backblaze B2's message for its caps on downloads and requests, in lowercase.
const DAILY_CAP: &[&str] = &["cap exceeded"];

/// A failure that Holdfast can explain in its own words.
pub(crate) struct KnownFailure {
    class: ErrorClass,
    /// Lowercase texts, each of which identifies the failure.
    patterns: &'static [&'static str],
    pub(crate) cause: &'static str,
    pub(crate) fix: &'static str,
}

impl KnownFailure {
    /// Whether any volume can fail in this way, and not only the repository's storage.
    pub(crate) fn is_of_any_volume(&self) -> bool {
        self.patterns == NO_SPACE || self.patterns == [PERMISSION_DENIED]
    }
}

/// The first match wins.
const KNOWN: &[KnownFailure] = &[
    KnownFailure {
        class: InvalidPassword,
        patterns: &["invalid repository password"],
        cause: "the password is wrong",
        fix: "Correct the Secret that spec.encryption.passwordSecretRef names",
    },
    KnownFailure {
        class: NotInitialized,
        patterns: &["repository not initialized in the provided storage"],
        // When it connects, kopia reports a missing bucket like an empty one.
        cause: "the storage contains no repository, or the bucket does not exist",
        fix: NO_REPOSITORY_ADVICE,
    },
    KnownFailure {
        class: CredentialsRefused,
        patterns: auth::UNKNOWN_ACCESS_KEY,
        cause: "the server does not know the access key",
        fix: "Check the Secret's AWS_ACCESS_KEY_ID, and that the endpoint is the server that issued it",
    },
    KnownFailure {
        class: CredentialsRefused,
        patterns: auth::WRONG_SECRET_KEY,
        cause: "the secret key does not belong to the access key",
        fix: "Check the Secret's AWS_SECRET_ACCESS_KEY",
    },
    KnownFailure {
        class: CredentialsRefused,
        patterns: &["expiredtoken", "provided token has expired"],
        cause: "the session token has expired",
        fix: "Put permanent keys in the Secret and remove its AWS_SESSION_TOKEN, or use workload identity \
         (spec.backend.s3.auth.workloadIdentity)",
    },
    KnownFailure {
        class: CredentialsRefused,
        patterns: auth::UNKNOWN_SSH_KEY,
        cause: "the SFTP server does not accept the key for this user",
        fix: "Check the username, and that the server authorizes the key in the Secret's KOPIA_SFTP_KEY_DATA",
    },
    KnownFailure {
        class: CredentialsRefused,
        patterns: &["error reading webdav dir"],
        cause: "the WebDAV server rejected the username and password, or denied access",
        fix: "Check the Secret's KOPIA_WEBDAV_USERNAME and KOPIA_WEBDAV_PASSWORD, and that user's permissions",
    },
    KnownFailure {
        class: Unreachable,
        patterns: &[
            "does not look like a tls handshake",
            "http response to https client",
            "invalidcontenttype",
        ],
        cause: "the server speaks plain HTTP, not TLS",
        fix: "Start the endpoint with http://, or use the server's TLS port",
    },
    KnownFailure {
        class: Unreachable,
        patterns: &[
            "http request to an https server",
            "plain http request was sent to https port",
        ],
        cause: "the server requires TLS",
        fix: "Start the endpoint with https://, and remove tls.disableTls",
    },
    KnownFailure {
        class: Unreachable,
        patterns: &["certificate signed by unknown authority", "unknownissuer"],
        cause: "an unknown authority signed the server's TLS certificate",
        fix: "For S3, put the CA certificate in a ConfigMap and name it in tls.caBundleRef",
    },
    KnownFailure {
        class: Unreachable,
        patterns: &["causedasendentity"],
        cause: "the server uses a CA certificate, such as one from `openssl req -x509`, as its own TLS certificate",
        fix: "Give the server a certificate that a separate CA has signed, and name that CA's certificate in tls.caBundleRef",
    },
    KnownFailure {
        class: Unreachable,
        patterns: &[
            "certificate is valid for",
            "cannot validate certificate for",
            "not valid for name",
            "notvalidforname",
        ],
        cause: "the server's TLS certificate is for another host name",
        fix: "Use a name from the certificate in the endpoint",
    },
    KnownFailure {
        class: Unreachable,
        patterns: &["certificate has expired", "certificate expired"],
        cause: "the server's TLS certificate has expired",
        fix: "Renew the certificate",
    },
    KnownFailure {
        class: Unreachable,
        patterns: &[
            "nosuchbucket",
            "bucket does not exist",
            "bucket doesn't exist",
            "bucket not found",
            "container does not exist",
        ],
        cause: "the bucket does not exist",
        fix: "Create the bucket, or correct its name",
    },
    KnownFailure {
        class: Unreachable,
        patterns: &[
            "authorizationheadermalformed",
            "authorization header is malformed",
            "authorization header malformed",
            "redirect without location",
            "must be addressed using the specified endpoint",
            "incompatible for the region specific endpoint",
        ],
        cause: "the server expects another region",
        fix: "Remove spec.backend.s3.region, so that Holdfast asks the server, or set it to the bucket's region. `kubectl \
         holdfast init` takes it from --region or the variable AWS_REGION",
    },
    KnownFailure {
        class: Unreachable,
        patterns: CLOCK_SKEW,
        cause: "the clock of the Job's node differs too much from that of the storage server",
        fix: "Synchronize both clocks, for example with NTP",
    },
    KnownFailure {
        class: Unreachable,
        patterns: DAILY_CAP,
        cause: "the account has reached its daily cap on downloads or requests",
        fix: "Raise the cap at the provider",
    },
    KnownFailure {
        class: Unreachable,
        patterns: &["no such host", "failed to lookup address"],
        cause: "the cluster's DNS does not know the server's name",
        fix: "Correct the host name",
    },
    KnownFailure {
        class: Unreachable,
        patterns: &[CONNECTION_REFUSED],
        cause: "the server refuses connections",
        fix: "Check that the server is running, and that the host and port are correct",
    },
    KnownFailure {
        class: Unreachable,
        patterns: &["i/o timeout", "no route to host", "network is unreachable"],
        cause: "the server does not answer",
        fix: NO_ANSWER_ADVICE,
    },
    KnownFailure {
        class: Unreachable,
        patterns: &[
            "request entity too large",
            "payload too large",
            "content too large",
        ],
        cause: "the server or a proxy in front of it rejects large uploads (HTTP 413)",
        fix: "Remove the proxy's limit on the size of request bodies, such as nginx's client_max_body_size",
    },
    KnownFailure {
        class: Unreachable,
        patterns: &["bad gateway", "gateway time-out", "gateway timeout"],
        cause: "a proxy gets no valid response from the server (HTTP 502 or 504)",
        fix: "Check that the server behind the proxy is running, and check the proxy's timeouts",
    },
    KnownFailure {
        class: Unreachable,
        patterns: &["service unavailable", "service temporarily unavailable"],
        cause: "the server or a proxy in front of it is unavailable (HTTP 503)",
        fix: "Check that the server is running and not overloaded",
    },
    KnownFailure {
        class: Unreachable,
        patterns: &["does not implement listobjectsv2"],
        cause: "the server does not list the bucket as S3's ListObjectsV2 requires",
        fix: "Check that the endpoint is the address of the server's S3 API, or upgrade the server",
    },
    KnownFailure {
        class: Failed,
        // S3's code, the messages that kopia prints in its place, and Azure's code and message.
        patterns: &[
            "invalidobjectstate",
            "not valid for the object's storage class",
            "not valid for the object's access tier",
            "not valid for the current state of the object",
            "blobarchived",
            "not permitted on an archived blob",
        ],
        cause: "the data is in an archive storage class, such as S3 Glacier or Azure Archive",
        fix: "Retrieve the repository's objects from the archive with the provider's tools, then try again. Exclude the \
         repository from the lifecycle rule that archives them",
    },
    KnownFailure {
        class: RepositoryFull,
        patterns: &[
            "insufficient storage",
            "minimum free drive threshold",
            "bucket quota exceeded",
            "quotaexceeded",
            "quota is reached",
            "storage cap exceeded",
        ],
        cause: "the storage server is full, or the bucket has reached its quota or cap",
        fix: "Add space on the server, or raise the quota",
    },
    KnownFailure {
        class: RepositoryFull,
        patterns: NO_SPACE,
        cause: "no space is left on the volume",
        fix: "Enlarge the repository's volume or, if that has space, the Job's cache",
    },
    KnownFailure {
        class: Unreachable,
        patterns: &[PERMISSION_DENIED],
        cause: "the Job's user may not read or write the repository's files",
        fix: "Run chgrp -R and chmod -R g+rwX on the repository's directory. Whichever user a Job runs as, its group is \
         65532 unless runAsGroup is set",
    },
];

/// The failures of an outbound HTTP proxy. They take precedence over [`KNOWN`], if a proxy is configured.
const OF_PROXY: &[KnownFailure] = &[
    KnownFailure {
        class: Unreachable,
        patterns: &["proxyconnect", "tunnel error: failed to create"],
        cause: "the Job cannot connect to the HTTP proxy",
        fix: "Check the proxy's URL in the Helm values and in the Secret holdfast-proxy, and that no NetworkPolicy blocks it",
    },
    KnownFailure {
        class: Unreachable,
        patterns: &["proxy authentication required", "proxy authorization required"],
        cause: "the HTTP proxy requires a valid login (HTTP 407)",
        fix: "Put the proxy's URL with a user and password in the key HTTPS_PROXY or HTTP_PROXY of the Secret holdfast-proxy \
         in the Job's namespace, or add the server to the Helm value proxy.noProxy",
    },
    KnownFailure {
        class: Unreachable,
        // Go reports a refused CONNECT request as the quoted URL and the proxy's status text.
        patterns: &["tunnel error: unsuccessful", "\": forbidden", "\": unauthorized"],
        cause: "the HTTP proxy does not connect the Job to the server",
        fix: "Allow the server's host and port in the proxy and check the login in the Secret holdfast-proxy, or add the \
         server to the Helm value proxy.noProxy",
    },
];

fn has_proxy() -> bool {
    ["HTTPS_PROXY", "HTTP_PROXY", "https_proxy", "http_proxy"]
        .into_iter()
        .any(|name| std::env::var_os(name).is_some_and(|url| !url.is_empty()))
}

/// The known failure of this class that the error text matches, if any.
pub(crate) fn of(class: ErrorClass, text: &str) -> Option<&'static KnownFailure> {
    match Response::find(text) {
        // The rest of the text has the names of the bucket and the object, which could match anything.
        Some(response) => [&response.code, &response.message, &response.status_line]
            .into_iter()
            .find_map(|part| by_wording(class, part)),
        None => by_wording(class, text),
    }
}

fn by_wording(class: ErrorClass, text: &str) -> Option<&'static KnownFailure> {
    let text = text.to_lowercase();
    let of_proxy = if has_proxy() { OF_PROXY } else { &[] };

    of_proxy
        .iter()
        .chain(KNOWN)
        .find(|known| known.class == class && known.patterns.iter().any(|pattern| text.contains(pattern)))
}

/// Classifies a storage error of either engine as [`RepositoryFull`], [`CredentialsRefused`] or [`Unreachable`]. `None` if
/// the text shows none of these.
pub(crate) fn storage_class(text: &str) -> Option<ErrorClass> {
    // Checked first, because some servers report a quota with HTTP 403 and the code `AccessDenied`.
    if of(RepositoryFull, text).is_some() {
        return Some(RepositoryFull);
    }

    if let Some(response) = Response::find(text) {
        let is_refusal = matches!(response.status, 401 | 403) || auth::is_auth_error(&response.to_string());
        return Some(if is_refusal && !is_lasting_refusal(text) {
            CredentialsRefused
        } else {
            Unreachable
        });
    }

    if auth::is_auth_error(text) {
        Some(CredentialsRefused)
    } else if of(Unreachable, text).is_some() {
        Some(Unreachable)
    } else {
        // Checked last, because a proxy refuses a connection with the same words.
        auth::ends_with_refusal(text).then_some(CredentialsRefused)
    }
}

/// Whether the server refuses requests although their credentials are valid, often with HTTP 403. Waiting does not help.
pub(crate) fn is_lasting_refusal(text: &str) -> bool {
    of(Unreachable, text).is_some_and(|known| [CLOCK_SKEW, DAILY_CAP].contains(&known.patterns))
}

/// The text of an error of the S3 client. Only the innermost error says why a connection failed.
pub(crate) fn with_root_cause(error: &object_store::Error) -> String {
    let chain = std::iter::successors(std::error::Error::source(error), |&inner| inner.source());
    let text = error.to_string();
    match chain.last().map(|root| root.to_string()) {
        Some(root) if !text.contains(&root) => format!("{text}: {root}"),
        Some(_) | None => text,
    }
}

/// Replaces each HTML document, such as a proxy's error page, with its title or else its first text. Clients truncate
/// long documents.
pub(crate) fn without_html(text: &str) -> String {
    const END: &str = "</html>";

    // Has the same offsets as `text`.
    let lowercase = text.to_ascii_lowercase();
    let find = |sign: &str, from: usize| Some(from + lowercase[from..].find(sign)?);

    let mut result = String::new();
    let mut done = 0;
    while let Some(html) = find("<html", done) {
        let start = done + lowercase[done..html].rfind("<!doctype").unwrap_or(html - done);
        let end = find(END, html).map_or(text.len(), |at| at + END.len());

        let title = html + lowercase[html..end].find("<title").unwrap_or(0);
        let mut texts = text[title..end]
            .split('<')
            .filter_map(|tag| Some(tag.split_once('>')?.1.trim()));
        let summary = texts.find(|text| !text.is_empty()).unwrap_or("an HTML page");

        result.extend([&text[done..start], summary]);
        done = end;
    }
    result + &text[done..]
}

#[cfg(test)]
mod tests {
    use crate::{EngineError, ErrorClass};

    #[test]
    fn response_is_classified_by_its_status_and_code_and_quoted_once() {
        for (status, code, message, class) in [
            ("403 Forbidden", "QuotaExceeded", "No", ErrorClass::RepositoryFull),
            (
                "403 Forbidden",
                "New",
                "Permission denied",
                ErrorClass::CredentialsRefused,
            ),
            ("403 Forbidden", "InvalidObjectState", "No", ErrorClass::Failed),
            (
                "400 Bad Request",
                "ExpiredToken",
                "No",
                ErrorClass::CredentialsRefused,
            ),
            (
                "507 Insufficient Storage",
                "New",
                "No",
                ErrorClass::RepositoryFull,
            ),
            ("409 Conflict", "New", "No", ErrorClass::Unreachable),
        ] {
            let text = format!(
                "Generic S3 error: Error performing PUT http://s3/quotaexceeded/a in 1ms - Server returned non-2xx \
                 status code: {status}: <Error><Code>{code}</Code><Message>{message}</Message></Error>"
            );

            let error = EngineError::storage("cannot write", format!("{text}: {text}"));

            assert_eq!(error.class(), class, "{error}");
            assert_eq!(error.why(), format!("HTTP {status}: {code}: {message}"));
        }
    }

    #[test]
    fn known_cause_replaces_library_text_and_generic_advice() {
        let plain = |class, why| {
            let error = EngineError::new(class, "cannot connect", why, "Check everything");
            error.plain().map(str::to_owned)
        };
        let tls = "can't connect to storage: error retrieving storage config from bucket \"b\": Get \
                   \"https://s3:9000/b/?location=\": tls: first record does not look like a TLS handshake";
        assert_eq!(
            plain(ErrorClass::Unreachable, tls).as_deref(),
            Some(
                "cannot connect: the server speaks plain HTTP, not TLS. Start the endpoint with http://, or use \
                 the server's TLS port"
            )
        );
        let denied = "/repository/keys: Permission denied (os error 13)";
        let repository = plain(ErrorClass::Unreachable, denied).unwrap_or_default();
        assert!(
            repository.contains("g+rwX") && !repository.contains("os error"),
            "{repository}"
        );
        assert_eq!(plain(ErrorClass::SourceUnreadable, denied), None);
        assert_eq!(plain(ErrorClass::Unreachable, "something new"), None);
        for (class, text, fix) in [
            (
                ErrorClass::CredentialsRefused,
                "error reading directory: error reading WebDAV dir: Authorize /: 401",
                "KOPIA_WEBDAV_PASSWORD",
            ),
            (
                ErrorClass::CredentialsRefused,
                "<Code>InvalidAccessKeyId</Code>",
                "AWS_ACCESS_KEY_ID",
            ),
            (
                ErrorClass::CredentialsRefused,
                "can't connect to storage: The provided token has expired.",
                "workload identity",
            ),
            (
                ErrorClass::Unreachable,
                "dial tcp 192.0.2.1:22: i/o timeout",
                "NetworkPolicy",
            ),
        ] {
            let message = plain(class, text).unwrap_or_default();
            assert!(message.contains(fix), "{text}: {message}");
        }
    }
}
