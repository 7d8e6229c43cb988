//! The membership as merge version 1 stores and sends it, which allows two regions.

use serde::{Deserialize, Serialize};
use slotward_crdt::RegionId;

use super::{Member, Membership, Phase};

/// The state of one of two regions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PairMembership {
    group: u64,
    is_founder: bool,
    phase: Phase,
    name: String,
    peer_name: String,
    seeds: Vec<String>,
    peer_addresses: Vec<String>,
}

impl PairMembership {
    /// The ID of the other region.
    pub fn peer_id(&self) -> RegionId {
        if self.is_founder { RegionId::SECOND } else { RegionId::FOUNDER }
    }
}

impl From<PairMembership> for Membership {
    fn from(pair: PairMembership) -> Membership {
        let peer_id = pair.peer_id();
        let PairMembership { group, is_founder, phase, name, peer_name, seeds, peer_addresses } =
            pair;
        let id = if is_founder { RegionId::FOUNDER } else { RegionId::SECOND };
        let mut members = vec![
            Member { id, ..Member::new(group, name.clone(), Vec::new()) },
            Member { id: peer_id, seeds, ..Member::new(group, peer_name, peer_addresses) },
        ];
        members.sort_by_key(|member| member.id);
        Membership { group, merge_version: 1, phase, id, token: group, name, members }
    }
}

impl From<&Membership> for PairMembership {
    fn from(own: &Membership) -> PairMembership {
        PairMembership {
            group: own.group,
            is_founder: own.id == RegionId::FOUNDER,
            phase: own.phase,
            name: own.name.clone(),
            peer_name: own.peer_names(),
            seeds: own.peers().flat_map(|peer| peer.seeds.clone()).collect(),
            peer_addresses: own.peers().flat_map(|peer| peer.addresses.clone()).collect(),
        }
    }
}
