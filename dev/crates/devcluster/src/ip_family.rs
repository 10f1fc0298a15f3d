//! The addresses of a local cluster's pods and Services, which are either all IPv4 or all IPv6.
//!
//! Clusters can share these addresses, because each has its own network namespace. The host always reaches the API
//! server over IPv4.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use serde::{Deserialize, Serialize};

/// The address of an IPv6 cluster's only node.
pub const IPV6_NODE: Ipv6Addr = Ipv6Addr::new(0xfd00, 0x10, 0x243, 0, 0, 0, 0, 1);

/// The IP family of a cluster's node, pods and Services.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum IpFamily {
    #[default]
    V4,
    V6,
}

impl IpFamily {
    /// The CIDR of the Services.
    pub(crate) fn service_range(self) -> &'static str {
        match self {
            Self::V4 => "10.96.0.0/16",
            Self::V6 => "fd00:10:96::/112",
        }
    }

    /// The first address of the Service range: the API server's own Service.
    pub(crate) fn kubernetes_service(self) -> IpAddr {
        match self {
            Self::V4 => Ipv4Addr::new(10, 96, 0, 1).into(),
            Self::V6 => Ipv6Addr::new(0xfd00, 0x10, 0x96, 0, 0, 0, 0, 1).into(),
        }
    }

    /// The CIDR of the pods of all nodes.
    pub(crate) fn pod_range(self) -> &'static str {
        match self {
            Self::V4 => "10.244.0.0/15",
            Self::V6 => "fd00:10:244::/64",
        }
    }

    /// The destination of a default route.
    pub(crate) fn default_route(self) -> &'static str {
        match self {
            Self::V4 => "0.0.0.0/0",
            Self::V6 => "::/0",
        }
    }
}
