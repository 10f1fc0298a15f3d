//! Runs Garage or MinIO on the loopback interface, and administers it with its own client.

use crate::support::wait_until;
use holdfast_devcluster::seaweed::reserve_ports;
use holdfast_devcluster::sh;
use serde_json::{Value, json};
use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

/// The secret of every user's access key. Garage requires 64 hexadecimal digits.
pub const SECRET: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
/// The prefix to which MinIO limits a user.
pub const PREFIX: &str = "a/";

#[derive(Debug, Clone, Copy)]
pub enum Product {
    Garage,
    Minio,
}

#[derive(Clone, Copy)]
pub enum Permission {
    None,
    Read,
    Write,
    /// Also the permissions for Object Lock.
    Lock,
}

/// A running server. Dropping it kills the server and deletes the data.
pub struct Server {
    pub address: SocketAddr,
    product: Product,
    process: Child,
    directory: TempDir,
    _reservation: TcpListener,
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Server {
    /// MinIO's administrator has the access key `key-id` and the secret of the Object Lock tests.
    pub fn start(product: Product, region: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let (reservation, ports) = reserve_ports().unwrap();
        let [address, rpc] = [ports[0], ports[1]].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));

        let mut command = match product {
            Product::Garage => {
                fs::write(
                    directory.path().join("garage.toml"),
                    garage_config(address, rpc, region),
                )
                .unwrap();
                sh::cmd("garage", ["--config=garage.toml", "server"])
            }
            Product::Minio => minio_command(address, region),
        };
        command
            .current_dir(&directory)
            .env("RUST_LOG", "error")
            .stdout(Stdio::null());
        let server = Self {
            address,
            product,
            process: command.spawn().unwrap(),
            directory,
            _reservation: reservation,
        };

        let wait_for = |line| wait_until("the server starts", || sh::succeeds(&mut server.client(line)));
        match product {
            Product::Garage => {
                wait_for("status");
                let node = server.administer("node id --quiet");
                server.administer(&format!("layout assign --zone=a --capacity=1G {}", &node[..16]));
                server.administer("layout apply --version=1");
            }
            Product::Minio => wait_for("admin user list s3"),
        }
        server
    }

    fn client(&self, line: &str) -> Command {
        let mut command = match self.product {
            Product::Garage => sh::cmd("garage", ["--config=garage.toml"]),
            Product::Minio => sh::cmd("mc", ["--config-dir=mc"]),
        };
        let alias = format!("http://key-id:{}@{}", crate::object_lock::SECRET, self.address);
        command
            .args(line.split(' '))
            .current_dir(&self.directory)
            .env("MC_HOST_s3", alias);
        command
    }

    fn administer(&self, line: &str) -> String {
        sh::run(line, &mut self.client(line)).unwrap()
    }

    pub fn create_bucket(&self, bucket: &str) {
        match self.product {
            Product::Garage => self.administer(&format!("bucket create {bucket}")),
            Product::Minio => self.administer(&format!("mb s3/{bucket}")),
        };
    }

    /// Creates an access key and returns its ID. On MinIO, the key has the guide's policy for `bucket`.
    pub fn create_key(&self, number: usize, bucket: &str) -> String {
        let key = format!("GK{number:024}");
        match self.product {
            Product::Garage => self.administer(&format!("key import --yes {key} {SECRET}")),
            Product::Minio => {
                self.administer(&format!("admin user add s3 {key} {SECRET}"));
                self.permit(&key, bucket, Permission::Write);
                self.administer(&format!("admin policy attach s3 {key} --user={key}"))
            }
        };
        key
    }

    pub fn permit(&self, key: &str, bucket: &str, permission: Permission) {
        match self.product {
            Product::Garage => {
                let change = match permission {
                    Permission::None => "deny --read --write",
                    Permission::Read => "deny --write",
                    Permission::Write | Permission::Lock => "allow --read --write",
                };
                self.administer(&format!("bucket {change} {bucket} --key={key}"))
            }
            Product::Minio => {
                fs::write(
                    self.directory.path().join(key),
                    policy(bucket, permission).to_string(),
                )
                .unwrap();
                self.administer(&format!("admin policy create s3 {key} {key}"))
            }
        };
    }

    pub fn set_quota(&self, bucket: &str, bytes: u64) {
        match self.product {
            Product::Garage => self.administer(&format!("bucket set-quotas {bucket} --max-size={bytes}")),
            Product::Minio => self.administer(&format!("quota set s3/{bucket} --size={bytes}")),
        };
    }
}

fn garage_config(address: SocketAddr, rpc: SocketAddr, region: &str) -> String {
    format!(
        r#"metadata_dir = "metadata"
        data_dir = "data"
        db_engine = "sqlite"
        replication_factor = 1
        rpc_bind_addr = "{rpc}"
        rpc_public_addr = "{rpc}"
        rpc_secret = "{SECRET}"
        [s3_api]
        s3_region = "{region}"
        api_bind_addr = "{address}""#
    )
}

fn minio_command(address: SocketAddr, region: &str) -> Command {
    let mut command = sh::cmd("minio", ["server", "--quiet", "--certs-dir=certs"]);
    command.arg(format!("--address={address}")).arg("data").envs([
        ("MINIO_ROOT_USER", "key-id"),
        ("MINIO_ROOT_PASSWORD", crate::object_lock::SECRET),
        ("MINIO_SITE_REGION", region),
        ("MINIO_BROWSER", "off"),
        ("MINIO_UPDATE", "off"),
    ]);
    command
}

/// The policy in the backend guide, changed to grant `permission`.
fn policy(bucket: &str, permission: Permission) -> Value {
    let guide = holdfast_pages::Page::read("docs/backends.md").unwrap();
    let text = guide.code("json").next().unwrap();
    let mut policy: Value =
        serde_json::from_str(&text.replace("BUCKET", bucket).replace("PREFIX/", PREFIX)).unwrap();

    let statements = policy["Statement"].as_array_mut().unwrap();
    match permission {
        Permission::None => return self::policy("another-bucket", Permission::Write),
        Permission::Read => statements[1]["Action"] = json!(["s3:GetObject"]),
        Permission::Write => {}
        Permission::Lock => statements.push(json!({
            "Effect": "Allow",
            "Action": ["s3:GetBucketObjectLockConfiguration", "s3:PutObjectRetention", "s3:GetObjectRetention"],
            "Resource": [format!("arn:aws:s3:::{bucket}"), format!("arn:aws:s3:::{bucket}/{PREFIX}*")],
        })),
    }
    policy
}
