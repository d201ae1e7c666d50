//! The shape of a live tree. It reads names and stats, but no data.

use std::collections::BTreeMap;

use zoo_runtime::client::HostPort;
use zoo_runtime::client::walk::{Order, Plan, Walk};

use super::sizes::{Mean, Paths, Sizes};
use crate::bench::control::connect_string;
use crate::common::connect::Credentials;

/// A production ensemble should hardly notice the walk.
const VISITS_MAX: f64 = 200_000.0;

/// The parents whose numbers of children differ by a factor of at most 8.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Lists {
    pub(super) children: Mean,
    pub(super) name_bytes: Mean,
}

#[derive(Debug, Default)]
pub(super) struct Shape {
    /// The data of the visited znodes.
    pub(super) znodes: Sizes,
    pub(super) lists: BTreeMap<u32, Lists>,
    pub(super) paths: Paths,
    /// How many znodes the tree has, with the hidden and the unvisited ones.
    pub(super) total: f64,
}

impl Shape {
    pub(super) fn walk(hosts: &[HostPort], credentials: &Credentials, total: f64) -> Result<Self, String> {
        let client = credentials.client(&connect_string(hosts)).connect().map_err(|error| error.to_string())?;
        let mut shape = Self::default();
        let mut walk = Walk::new(&client, "/", Plan::new(Order::DepthFirst));
        while shape.paths.bytes.count < VISITS_MAX
            && let Some(visit) = client.retry(|| walk.visit()).map_err(|error| error.to_string())?
        {
            let Ok(stat) = visit.stat() else { continue };
            shape.paths.add(&visit.path);
            shape.znodes.add(stat.data_length.max(0) as usize);
            if let Some(magnitude) = visit.children.len().checked_ilog(8) {
                let lists = shape.lists.entry(magnitude).or_default();
                lists.children.add(visit.children.len());
                visit.children.iter().for_each(|name| lists.name_bytes.add(name.len()));
            }
        }
        shape.total = total.max(shape.paths.bytes.count);
        client.close();
        Ok(shape)
    }
}
