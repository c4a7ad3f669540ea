//! The type of each field of a rule, and where the kernel finds it.

use crate::row::nft::{Field, Type, Word};

pub const META_PROTOCOL: u32 = 1;
pub const META_MARK: u32 = 3;
pub const META_IIFNAME: u32 = 6;
const META_OIFNAME: u32 = 7;
pub const META_NFPROTO: u32 = 15;
pub const META_NFTRACE: u32 = 12;
const META_L4PROTO: u32 = 16;
pub const META_PKTTYPE: u32 = 19;
const META_IIFKIND: u32 = 26;
const META_OIFKIND: u32 = 27;

pub const CT_STATE: u32 = 0;
pub const CT_DIRECTION: u32 = 1;
pub const CT_STATUS: u32 = 2;
pub const CT_MARK: u32 = 3;
pub const CT_PROTO_DST: u32 = 12;
pub const CT_LABELS: u32 = 13;
pub const CT_ZONE: u32 = 17;
pub const CT_SRC_IP6: u32 = 21;
pub const CT_DST_IP6: u32 = 22;
pub const CT_ORIGINAL: u8 = 0;
pub const CT_REPLY: u8 = 1;

pub const LINK_LAYER: u32 = 0;
pub const NETWORK: u32 = 1;
pub const TRANSPORT: u32 = 2;

/// Offset from the start of the UDP header.
pub const VXLAN_VNI: u32 = 12;

const RT_NEXTHOP4: u32 = 1;
const RT_NEXTHOP6: u32 = 2;

/// Where a field is stored.
pub enum Location {
    Payload { base: u32, offset: u32 },
    Meta(u32),
    Ct(u32),
    Route(u32),
    ReturnLink,
    Hash { of: Field, modulus: u32 },
}

/// Size of a [`Word`].
pub const WORD: u32 = 4;

impl Word {
    pub(super) fn location(self) -> Location {
        let ether = |offset| Location::Payload {
            base: LINK_LAYER,
            offset,
        };
        match self {
            Word::MetaMark => Location::Meta(META_MARK),
            Word::CtMark => Location::Ct(CT_MARK),
            Word::EtherDaddr => ether(2),
            Word::EtherSaddr => ether(8),
        }
    }
}

impl Field {
    pub(super) fn kind(self) -> Type {
        match self {
            Field::IpSaddr | Field::IpDaddr | Field::QuotedSaddr | Field::QuotedDaddr => Type::Ipv4,
            Field::Ip6Saddr | Field::Ip6Daddr | Field::Quoted6Saddr | Field::Quoted6Daddr => {
                Type::Ipv6
            }
            Field::L4Proto | Field::IpProtocol | Field::Ip6NextHeader => Type::Protocol,
            Field::ThSport | Field::ThDport => Type::Port,
            Field::IifName | Field::OifName | Field::IifKind | Field::OifKind => Type::Ifname,
            Field::MetaMark | Field::CtMark | Field::ClientSlot { .. } => Type::Mark,
            Field::EtherSaddr | Field::EtherDaddr => Type::Mac,
            Field::EtherType | Field::ArpOperation => Type::Port,
            Field::ArpTarget => Type::Ipv4,
            Field::Icmp6Type | Field::Ttl { .. } => Type::Protocol,
            Field::NdpTarget | Field::Nexthop { v6: true } => Type::Ipv6,
            Field::Nexthop { v6: false } => Type::Ipv4,
            Field::QuotedProtocol { .. } => Type::Protocol,
            Field::QuotedSport { .. } | Field::QuotedDport { .. } => Type::Port,
            Field::ReturnLink => Type::Ifname,
        }
    }

    pub(super) fn location(self) -> Location {
        let payload = |base, offset| Location::Payload { base, offset };
        match self {
            Field::IpSaddr => payload(NETWORK, 12),
            Field::IpDaddr => payload(NETWORK, 16),
            Field::Ip6Saddr => payload(NETWORK, 8),
            Field::Ip6Daddr => payload(NETWORK, 24),
            Field::QuotedSaddr => payload(TRANSPORT, 20),
            Field::QuotedDaddr => payload(TRANSPORT, 24),
            Field::Quoted6Saddr => payload(TRANSPORT, 16),
            Field::Quoted6Daddr => payload(TRANSPORT, 32),
            Field::IpProtocol => payload(NETWORK, 9),
            Field::Ip6NextHeader => payload(NETWORK, 6),
            Field::Ttl { v6 } => payload(NETWORK, if v6 { 7 } else { 8 }),
            Field::ThSport => payload(TRANSPORT, 0),
            Field::ThDport => payload(TRANSPORT, 2),
            Field::EtherSaddr => payload(LINK_LAYER, 6),
            Field::EtherDaddr => payload(LINK_LAYER, 0),
            Field::EtherType => payload(LINK_LAYER, 12),
            Field::ArpOperation => payload(NETWORK, 6),
            Field::ArpTarget => payload(NETWORK, 24),
            Field::Icmp6Type => payload(NETWORK, 40),
            Field::NdpTarget => payload(NETWORK, 48),
            Field::L4Proto => Location::Meta(META_L4PROTO),
            Field::IifName => Location::Meta(META_IIFNAME),
            Field::OifName => Location::Meta(META_OIFNAME),
            Field::IifKind => Location::Meta(META_IIFKIND),
            Field::OifKind => Location::Meta(META_OIFKIND),
            Field::MetaMark => Location::Meta(META_MARK),
            Field::CtMark => Location::Ct(CT_MARK),
            Field::QuotedProtocol { v6 } => payload(TRANSPORT, if v6 { 14 } else { 17 }),
            Field::QuotedSport { v6 } => payload(TRANSPORT, if v6 { 48 } else { 28 }),
            Field::QuotedDport { v6 } => payload(TRANSPORT, if v6 { 50 } else { 30 }),
            Field::Nexthop { v6 } => Location::Route(if v6 { RT_NEXTHOP6 } else { RT_NEXTHOP4 }),
            Field::ReturnLink => Location::ReturnLink,
            Field::ClientSlot { v6, slots } => Location::Hash {
                of: Field::saddr(v6),
                modulus: slots,
            },
        }
    }
}
