//! Address plan for machines on which network namespaces are not permitted. Everything runs on loopback, and traffic
//! passes through the switch because no node knows another's real address.
//!
//! Each node listens on a private address and is known to its peers by a public one, which the switch owns. Each client
//! site has its own addresses for the nodes, too. The switch therefore sees the source and destination of every
//! datagram, as it does with namespaces. It identifies a node by its listening address, from which the node also dials.

use std::net::{Ipv4Addr, SocketAddr};

use super::CLIENT_SITES;

/// The private and public addresses of the nodes.
#[derive(Debug)]
pub(crate) struct Loopback {
    /// Where each node listens.
    own: Vec<SocketAddr>,
    /// The address of each node for its peers.
    public: Vec<SocketAddr>,
    /// The addresses of the nodes for each client site, including the site that is never partitioned.
    doors: Vec<Vec<SocketAddr>>,
}

impl Loopback {
    pub(crate) fn new(nodes: usize) -> Self {
        let free = |street: u8| -> Vec<SocketAddr> {
            let house = |node| Ipv4Addr::new(127, 18, street, 10 + u8::try_from(node).unwrap());
            (0..nodes).map(|node| reserve_on(house(node))).collect()
        };
        Self { own: free(0), public: free(1), doors: (2..).take(CLIENT_SITES + 1).map(free).collect() }
    }

    pub(crate) fn own(&self, node: usize) -> SocketAddr {
        self.own[node]
    }

    pub(crate) fn public(&self, node: usize) -> SocketAddr {
        self.public[node]
    }

    pub(crate) fn door(&self, client_site: usize, node: usize) -> SocketAddr {
        self.doors[client_site][node]
    }

    /// The node that listens there.
    pub(crate) fn node_at(&self, own: SocketAddr) -> Option<usize> {
        self.own.iter().position(|address| *address == own)
    }
}

fn reserve_on(at: Ipv4Addr) -> SocketAddr {
    SocketAddr::from((at, quipu_testkit::reserve_address().port()))
}
