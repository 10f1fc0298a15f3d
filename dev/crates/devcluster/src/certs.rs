//! Generates the local cluster's CA, server and client certificates, and kubeconfigs.

use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose,
};

use crate::IpFamily;
use crate::paths::ClusterPaths;

/// The directory of a cluster's keys and certificates.
#[derive(Clone, Debug)]
pub struct Pki {
    dir: PathBuf,
}

/// The name that movers expect in the operator's serving certificate.
const OPERATOR_SERVICE: &str = "holdfast.holdfast-system.svc";

/// Client certificates: file name, common name, organisation.
const CLIENTS: [(&str, &str, Option<&str>); 7] = [
    ("admin", "holdfast-admin", Some("system:masters")),
    (
        "apiserver-kubelet",
        "kube-apiserver-kubelet-client",
        Some("system:masters"),
    ),
    ("kube-controller-manager", "system:kube-controller-manager", None),
    ("kube-scheduler", "system:kube-scheduler", None),
    ("kube-proxy", "system:kube-proxy", None),
    ("kubelet", "system:node:holdfast", Some("system:nodes")),
    ("kubelet-2", "system:node:holdfast-2", Some("system:nodes")),
];

impl Pki {
    /// The files of an existing cluster.
    pub fn open(paths: &ClusterPaths) -> Self {
        Self {
            dir: paths.data.join("pki"),
        }
    }

    /// Generates all files for an API server at `address`.
    pub fn create(paths: &ClusterPaths, address: SocketAddrV4) -> Result<Self> {
        let pki = Self::open(paths);
        fs::create_dir_all(pki.operator_directory())?;
        pki.generate(*address.ip())
            .context("cannot generate the cluster's certificates")?;
        for (name, _, _) in CLIENTS {
            let file = pki.kubeconfig(name);
            write_private(&file, &pki.certificate_kubeconfig(name, address)?)?;
        }
        fs::create_dir_all(&paths.out)?;
        write_private(
            &paths.kubeconfig(),
            &pki.certificate_kubeconfig("admin", address)?,
        )?;
        Ok(pki)
    }

    fn generate(&self, address: Ipv4Addr) -> Result<()> {
        let mut ca = CertificateParams::new(Vec::<String>::new())?;
        ca.distinguished_name = name("holdfast-cluster", None);
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        ca.key_usages = vec![
            KeyUsagePurpose::KeyCertSign,
            KeyUsagePurpose::DigitalSignature,
            KeyUsagePurpose::CrlSign,
        ];
        let ca_key = KeyPair::generate()?;
        let certificate = ca.self_signed(&ca_key)?;
        write_private(&self.file("ca.crt"), &certificate.pem())?;
        let issuer = Issuer::new(ca, ca_key);

        let server_names = [
            "localhost",
            "kubernetes",
            "kubernetes.default",
            "kubernetes.default.svc",
            "kubernetes.default.svc.cluster.local",
            "127.0.0.1",
        ];
        let mut server_names: Vec<String> = server_names.map(str::to_owned).to_vec();
        server_names.push(address.to_string());
        server_names
            .extend([IpFamily::V4, IpFamily::V6].map(|family| family.kubernetes_service().to_string()));
        let mut server = CertificateParams::new(server_names)?;
        server.distinguished_name = name("kube-apiserver", None);
        server.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        self.sign("apiserver", server, &issuer)?;

        // Only a rootless cluster uses these. The API server presents etcd's own certificate to etcd.
        let mut etcd = CertificateParams::new(["127.0.0.1".to_owned()])?;
        etcd.distinguished_name = name("etcd", None);
        etcd.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        self.sign("etcd", etcd, &issuer)?;
        let mut operator = CertificateParams::new(["127.0.0.1", OPERATOR_SERVICE].map(str::to_owned))?;
        operator.distinguished_name = name("holdfast-operator", None);
        operator.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        self.sign("operator/tls", operator, &issuer)?;
        write_private(&self.file("operator/ca.crt"), &certificate.pem())?;

        for (file, common_name, organisation) in CLIENTS {
            let mut client = CertificateParams::new(Vec::<String>::new())?;
            client.distinguished_name = name(common_name, organisation);
            client.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
            self.sign(file, client, &issuer)?;
        }

        let accounts = KeyPair::generate()?;
        write_private(&self.file("service-accounts.key"), &accounts.serialize_pem())?;
        write_private(&self.file("service-accounts.pub"), &accounts.public_key_pem())
    }

    fn sign(&self, file: &str, mut params: CertificateParams, issuer: &Issuer<'_, KeyPair>) -> Result<()> {
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, issuer)?;
        write_private(&self.file(&format!("{file}.crt")), &certificate.pem())?;
        write_private(&self.file(&format!("{file}.key")), &key.serialize_pem())
    }

    /// Path of a file such as `ca.crt` or `apiserver.key`.
    pub fn file(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// The kubeconfig of the client `name`.
    pub fn kubeconfig(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.kubeconfig"))
    }

    /// The directory with the serving certificate of a rootless cluster's operator.
    pub fn operator_directory(&self) -> PathBuf {
        self.file("operator")
    }

    /// Writes the kubeconfig of a client with a bearer token, and returns its path.
    pub fn write_token_kubeconfig(
        &self,
        client: &str,
        token: &str,
        address: SocketAddrV4,
    ) -> Result<PathBuf> {
        let file = self.kubeconfig(client);
        write_private(
            &file,
            &self.kubeconfig_text(client, &format!("token: {token}"), address)?,
        )?;
        Ok(file)
    }

    fn base64(&self, file: &str) -> Result<String> {
        Ok(BASE64_STANDARD.encode(fs::read(self.file(file))?))
    }

    fn certificate_kubeconfig(&self, client: &str, address: SocketAddrV4) -> Result<String> {
        let certificate = self.base64(&format!("{client}.crt"))?;
        let key = self.base64(&format!("{client}.key"))?;
        let credentials = format!("client-certificate-data: {certificate}\n    client-key-data: {key}");
        self.kubeconfig_text(client, &credentials, address)
    }

    fn kubeconfig_text(&self, client: &str, credentials: &str, address: SocketAddrV4) -> Result<String> {
        let ca = self.base64("ca.crt")?;
        Ok(format!(
            "apiVersion: v1
kind: Config
clusters:
- name: holdfast
  cluster:
    server: https://{address}
    certificate-authority-data: {ca}
users:
- name: {client}
  user:
    {credentials}
contexts:
- name: holdfast
  context:
    cluster: holdfast
    user: {client}
current-context: holdfast
"
        ))
    }
}

fn name(common_name: &str, organisation: Option<&str>) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    if let Some(organisation) = organisation {
        name.push(DnType::OrganizationName, organisation);
    }
    name.push(DnType::CommonName, common_name);
    name
}

/// Writes a file that only its owner can read.
fn write_private(path: &Path, text: &str) -> Result<()> {
    use std::io::Write as _;
    let written = fs::OpenOptions::new()
        .create(true)
        .truncate(true)
        .write(true)
        .mode(0o600)
        .open(path)
        .and_then(|mut file| file.write_all(text.as_bytes()));
    written.with_context(|| format!("{} cannot be written", path.display()))
}
