//! Recognizes common storage failures in the error text of kopia, rustic and their HTTP clients.

use crate::ErrorClass::{
    self, CredentialsRefused, Failed, InvalidPassword, NotInitialized, RepositoryFull, Unreachable,
};
use crate::backend::auth;

/// The fix for a server that neither accepts nor refuses connections.
pub(crate) const NO_ANSWER_ADVICE: &str = "Check that the server is running, that the host and port are correct, and \
    that no NetworkPolicy or firewall blocks the Job's pod";

/// The class, lowercase texts that identify the failure, its cause and its fix. The first match wins.
const KNOWN: &[(ErrorClass, &[&str], &str, &str)] = &[
    (
        InvalidPassword,
        &["invalid repository password"],
        "the password is wrong",
        "Correct the Secret that spec.encryption.passwordSecretRef names",
    ),
    (
        NotInitialized,
        &["repository not initialized in the provided storage"],
        // When it connects, kopia reports a missing bucket like an empty one.
        "the storage contains no repository, or the bucket does not exist",
        "Check spec.backend, or set spec.create.enabled to create a repository",
    ),
    (
        CredentialsRefused,
        auth::UNKNOWN_ACCESS_KEY,
        "the server does not know the access key",
        "Check the Secret's AWS_ACCESS_KEY_ID, and that the endpoint is the server that issued it",
    ),
    (
        CredentialsRefused,
        auth::WRONG_SECRET_KEY,
        "the secret key does not belong to the access key",
        "Check the Secret's AWS_SECRET_ACCESS_KEY",
    ),
    (
        CredentialsRefused,
        auth::UNKNOWN_SSH_KEY,
        "the SFTP server does not accept the key for this user",
        "Check the username, and that the server authorizes the key in the Secret's KOPIA_SFTP_KEY_DATA",
    ),
    (
        CredentialsRefused,
        &["error reading webdav dir"],
        "the WebDAV server rejected the username and password, or denied access",
        "Check the Secret's KOPIA_WEBDAV_USERNAME and KOPIA_WEBDAV_PASSWORD, and that user's permissions",
    ),
    (
        Unreachable,
        &[
            "does not look like a tls handshake",
            "http response to https client",
            "invalidcontenttype",
        ],
        "the server speaks plain HTTP, not TLS",
        "Start the endpoint with http://, or use the server's TLS port",
    ),
    (
        Unreachable,
        &[
            "http request to an https server",
            "plain http request was sent to https port",
        ],
        "the server requires TLS",
        "Start the endpoint with https://, and remove tls.disableTls",
    ),
    (
        Unreachable,
        &["certificate signed by unknown authority", "unknownissuer"],
        "an unknown authority signed the server's TLS certificate",
        "For S3, put the CA certificate in a ConfigMap and name it in tls.caBundleRef",
    ),
    (
        Unreachable,
        &["causedasendentity"],
        "the server uses a CA certificate, such as one from `openssl req -x509`, as its own TLS certificate",
        "Give the server a certificate that a separate CA has signed, and name that CA's certificate in tls.caBundleRef",
    ),
    (
        Unreachable,
        &[
            "certificate is valid for",
            "cannot validate certificate for",
            "not valid for name",
            "notvalidforname",
        ],
        "the server's TLS certificate is for another host name",
        "Use a name from the certificate in the endpoint",
    ),
    (
        Unreachable,
        &["certificate has expired", "certificate expired"],
        "the server's TLS certificate has expired",
        "Renew the certificate",
    ),
    (
        Unreachable,
        &[
            "nosuchbucket",
            "bucket does not exist",
            "bucket doesn't exist",
            "container does not exist",
        ],
        "the bucket does not exist",
        "Create the bucket, or correct its name",
    ),
    (
        Unreachable,
        &[
            "authorizationheadermalformed",
            "authorization header is malformed",
            "redirect without location",
        ],
        "the server expects another region",
        "Set spec.backend.s3.region to the bucket's region",
    ),
    (
        Unreachable,
        &["proxyconnect", "tunnel error: failed to create"],
        "the Job cannot connect to the HTTP proxy",
        "Check the proxy's URL in the Helm values and in the Secret holdfast-proxy, and that no NetworkPolicy blocks it",
    ),
    (
        Unreachable,
        &["no such host", "failed to lookup address"],
        "the cluster's DNS does not know the server's name",
        "Correct the host name",
    ),
    (
        Unreachable,
        &["connection refused"],
        "the server refuses connections",
        "Check that the server is running, and that the host and port are correct",
    ),
    (
        Unreachable,
        &["i/o timeout", "no route to host", "network is unreachable"],
        "the server does not answer",
        NO_ANSWER_ADVICE,
    ),
    (
        Unreachable,
        &[
            "request entity too large",
            "payload too large",
            "content too large",
        ],
        "the server or a proxy in front of it rejects large uploads (HTTP 413)",
        "Remove the proxy's limit on the size of request bodies, such as nginx's client_max_body_size",
    ),
    (
        Unreachable,
        &["bad gateway", "gateway time-out", "gateway timeout"],
        "a proxy gets no valid response from the server (HTTP 502 or 504)",
        "Check that the server behind the proxy is running, and check the proxy's timeouts",
    ),
    (
        Unreachable,
        &["service unavailable", "service temporarily unavailable"],
        "the server or a proxy in front of it is unavailable (HTTP 503)",
        "Check that the server is running and not overloaded",
    ),
    (
        Unreachable,
        &["proxy authentication required", "proxy authorization required"],
        "the HTTP proxy requires a valid login (HTTP 407)",
        "Put the proxy's URL with a user and password in the key HTTPS_PROXY or HTTP_PROXY of the Secret holdfast-proxy \
         in the Job's namespace, or add the server to the Helm value proxy.noProxy",
    ),
    (
        Unreachable,
        // Go reports a refused CONNECT request as the quoted URL and the proxy's status text.
        &["tunnel error: unsuccessful", "\": forbidden", "\": unauthorized"],
        "the HTTP proxy does not connect the Job to the server",
        "Allow the server's host and port in the proxy and check the login in the Secret holdfast-proxy, or add the \
         server to the Helm value proxy.noProxy",
    ),
    (
        Failed,
        // S3's code, the messages that kopia prints in its place, and Azure's code and message.
        &[
            "invalidobjectstate",
            "not valid for the object's storage class",
            "not valid for the object's access tier",
            "not valid for the current state of the object",
            "blobarchived",
            "not permitted on an archived blob",
        ],
        "the data is in an archive storage class, such as S3 Glacier or Azure Archive",
        "Retrieve the repository's objects from the archive with the provider's tools, then try again. Exclude the \
         repository from the lifecycle rule that archives them",
    ),
    (
        RepositoryFull,
        &[
            "insufficient storage",
            "minimum free drive threshold",
            "bucket quota exceeded",
        ],
        "the storage server is full, or the bucket has reached its quota",
        "Add space on the server, or raise the quota",
    ),
    (
        RepositoryFull,
        &["no space left on device", "disk quota exceeded"],
        "no space is left on the volume",
        "Enlarge the repository's volume or, if that has space, the Job's cache",
    ),
    (
        Unreachable,
        &["permission denied"],
        "the Job's user may not read or write the repository's files",
        "Run chgrp -R and chmod -R g+rwX on the repository's directory. Whichever user a Job runs as, its group is \
         65532 unless runAsGroup is set",
    ),
];

/// Returns the cause and the fix if the error text matches a known failure of this class.
pub(crate) fn of(class: ErrorClass, text: &str) -> Option<(&'static str, &'static str)> {
    let text = text.to_lowercase();
    KNOWN
        .iter()
        .find(|(known_class, signs, _, _)| {
            *known_class == class && signs.iter().any(|sign| text.contains(sign))
        })
        .map(|&(_, _, cause, fix)| (cause, fix))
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
