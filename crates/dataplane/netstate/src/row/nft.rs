//! nftables objects as rows. A declared table belongs to this crate entirely: whatever others add to it is removed.

use packet_types::Mac;

use super::ns::Ns;

/// Statements that a kernel refuses, and for which rules have a fallback.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Unsupported {
    /// [`Statement::FibLocal`] and [`Field::ReturnLink`], for IPv4 and for IPv6. Some kernels of WSL 2 lack its modules.
    pub fib: [bool; 2],
    /// [`Statement::SetPort`], [`Statement::Rewrite`], and [`Statement::Copy`] to a MAC. Recent
    /// kernels forbid them in a user namespace.
    pub payload_writes: bool,
    /// [`Statement::DupMap`], for IPv4 and for IPv6.
    pub dup: [bool; 2],
    /// [`Statement::ZoneBySender`]
    pub zones: bool,
    /// Before Linux 6.7, early demux gives a packet to the socket of its former source port if NAT changes that at the input hook.
    pub demux_after_nat: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    Ip,
    Ip6,
    Inet,
    Bridge,
    /// Frames on one link: see [`Hook::Egress`].
    Netdev,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Table {
    pub ns: Ns,
    pub family: Family,
    pub name: String,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Chain {
    pub table: Table,
    pub name: String,
    pub base: Option<Base>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Base {
    pub kind: BaseKind,
    pub hook: Hook,
    pub priority: i32,
    pub drop_by_default: bool,
    /// The link of a [`Family::Netdev`] chain.
    pub device: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum BaseKind {
    Filter,
    Nat,
    Route,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Hook {
    Prerouting,
    Input,
    Forward,
    Output,
    Postrouting,
    /// Frames that a link has received ([`Family::Netdev`] only).
    Ingress,
    /// Frames about to be sent on a link ([`Family::Netdev`] only).
    Egress,
}

/// A named set, or a map if `data` is given. Keys and data are concatenations of typed fields.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Set {
    pub table: Table,
    pub name: String,
    pub key: Vec<Type>,
    pub data: Option<Vec<Type>>,
    /// Elements are intervals, such as a port range or a prefix.
    pub interval: bool,
    /// Its elements are not rows: [`Statement::Remember`] adds them, and they expire after this many seconds. The kernel keeps
    /// at most 65,535.
    pub timeout: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Type {
    Ipv4,
    Ipv6,
    Port,
    Protocol,
    Ifname,
    Mark,
    Mac,
    Verdict,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Element {
    pub table: Table,
    pub set: String,
    pub key: Vec<Value>,
    /// The inclusive upper end, in interval sets.
    pub key_end: Option<Vec<Value>>,
    pub data: Option<Vec<Value>>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Value {
    Ip(std::net::IpAddr),
    Port(u16),
    /// IPPROTO_*
    Protocol(u8),
    Ifname(String),
    Mark(u32),
    Mac(Mac),
    Verdict(Verdict),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Verdict {
    Accept,
    Drop,
    Return,
    Jump(String),
    Goto(String),
}

/// A rule. The rules of a chain are sorted by `order`; rules with equal `order` are sorted by a hash of their contents, so
/// use different values where the sequence matters.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Rule {
    pub table: Table,
    pub chain: String,
    pub order: u32,
    pub body: Vec<Statement>,
}

/// A packet field or metadata that a rule can match.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Field {
    IpSaddr,
    IpDaddr,
    Ip6Saddr,
    Ip6Daddr,
    /// The addresses of the packet that an ICMP or ICMPv6 error quotes. An earlier statement of the rule must match the protocol.
    QuotedSaddr,
    QuotedDaddr,
    Quoted6Saddr,
    Quoted6Daddr,
    /// `meta l4proto`
    L4Proto,
    /// `ip protocol` and `ip6 nexthdr`, for keys of interval sets: `nft` cannot load `meta l4proto` there.
    IpProtocol,
    Ip6NextHeader,
    /// The TTL or hop limit, as a [`Value::Protocol`].
    Ttl {
        v6: bool,
    },
    ThSport,
    ThDport,
    IifName,
    OifName,
    /// The kind of the link, such as `bridge`, as a [`Value::Ifname`].
    IifKind,
    OifKind,
    MetaMark,
    CtMark,
    EtherSaddr,
    EtherDaddr,
    /// The EtherType, as a [`Value::Port`].
    EtherType,
    /// The ARP operation, as a [`Value::Port`]. For both ARP fields, an earlier statement of the rule must match the EtherType.
    ArpOperation,
    /// The address that an ARP request asks for.
    ArpTarget,
    /// The ICMPv6 type, as a [`Value::Protocol`]. Both ICMPv6 fields assume a packet without extension headers.
    Icmp6Type,
    /// The address that a neighbour solicitation asks for.
    NdpTarget,
    /// The protocol and ports of the packet that an ICMP error quotes, if that has no options or extension headers.
    QuotedProtocol {
        v6: bool,
    },
    QuotedSport {
        v6: bool,
    },
    QuotedDport {
        v6: bool,
    },
    /// `rt nexthop`, which a packet has once it is routed.
    Nexthop {
        v6: bool,
    },
    /// `fib saddr oifname`: the link by which a reply would leave.
    ReturnLink,
    /// `jhash ip saddr mod slots`, as a [`Value::Mark`]. It has to be the last field of a key.
    ClientSlot {
        v6: bool,
        slots: u32,
    },
}

impl Field {
    pub(crate) fn saddr(v6: bool) -> Self {
        if v6 { Self::Ip6Saddr } else { Self::IpSaddr }
    }
}

/// Four bytes of a packet or of its metadata, for [`Statement::Copy`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Word {
    MetaMark,
    CtMark,
    /// The last four bytes of the frame's source address.
    EtherSaddr,
    /// The last four bytes of the frame's destination address.
    EtherDaddr,
}

/// How a rule picks one of several targets for a new connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Distribution {
    /// `numgen random`
    Random,
    /// `jhash field`: equal values get the same target, on every host.
    Hash(Field),
}

impl Distribution {
    /// The same on all hosts, so that they hash alike.
    pub(crate) const HASH_SEED: u32 = 0x0070_6f6e;
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Statement {
    /// `field == value` or, negated, `field != value`.
    Match {
        field: Field,
        not: bool,
        value: Value,
    },
    /// `field & prefix == prefix`
    MatchPrefix {
        field: Field,
        not: bool,
        prefix: ipnet::IpNet,
    },
    /// `a . b @set` (or `!=`). For a map, its keys are searched.
    InSet {
        key: Vec<Field>,
        not: bool,
        set: String,
    },
    /// `a . b vmap @map`
    Vmap {
        key: Vec<Field>,
        map: String,
    },
    /// `fib daddr type local` / `fib saddr type local`
    FibLocal {
        saddr: bool,
        not: bool,
    },
    /// iptables' `-m addrtype --dst-type LOCAL`, for kernels without [`Statement::FibLocal`].
    AddrtypeLocal,
    /// `ct state established,related`
    CtEstablishedRelated,
    /// `ct status dnat`: the connection's destination was translated.
    CtStatusDnat,
    /// `meta mark & mask == value`
    MatchMark {
        value: u32,
        mask: u32,
    },
    /// `ct mark & mask == value`
    MatchCtMark {
        value: u32,
        mask: u32,
    },
    /// `@th,96,24 vni`: the network of a VXLAN packet (RFC 7348). An earlier statement or rule must match its UDP port.
    MatchVni(u32),
    /// `notrack`: no connection tracking for this packet. The chain must run before tracking begins (priority raw).
    Notrack,
    /// `meta nftrace set 1`
    Trace,
    Counter,
    Verdict(Verdict),
    Masquerade,
    /// `masquerade fully-random`: every connection gets a random source port.
    MasqueradeRandomly,
    /// `snat to addr`
    Snat {
        to: std::net::IpAddr,
        port: Option<u16>,
    },
    Dnat {
        to: std::net::IpAddr,
        port: Option<u16>,
    },
    /// `snat ip prefix to subnet`: replaces the source's prefix, and keeps its other bits.
    SnatPrefix(ipnet::Ipv4Net),
    /// `dnat to addr:first-last`, where port `p` becomes `first + p % (last - first + 1)`. That shifts a whole range.
    DnatShifted {
        to: std::net::IpAddr,
        ports: [u16; 2],
    },
    /// `dnat to a . b map @map`. The map's data is an address, or an address and a port.
    DnatMap {
        key: Vec<Field>,
        map: String,
    },
    /// `snat to a . b map @map`. The map's data is an address.
    SnatMap {
        key: Vec<Field>,
        map: String,
    },
    /// `dnat to a . b . <distribution> mod targets map @map`: load-balances new connections over `targets` addresses, or
    /// addresses and ports.
    ///
    /// A map key consists of the fields in `key` and the target's number, counted from 0, of type mark.
    DnatBalanced {
        key: Vec<Field>,
        distribution: Distribution,
        targets: u32,
        map: String,
    },
    /// `dup to via`: sends a copy of the packet to this neighbour.
    Dup(std::net::IpAddr),
    SetMetaMark(u32),
    /// `meta mark set a . b map @map`
    SetMetaMarkFromMap {
        key: Vec<Field>,
        map: String,
    },
    SetCtMark(u32),
    /// `to set from`: copies four bytes.
    Copy {
        from: Word,
        to: Word,
    },
    /// `tcp flags & syn == syn tcp option maxseg size set size`: lowers the segment size, never raises it. Must be the last
    /// statement of its rule.
    ClampMss(u16),
    /// `udp dport set port`: rewrites the port in this packet only, without connection tracking.
    SetPort {
        /// TCP or UDP. An earlier statement of the rule must match it.
        protocol: u8,
        field: Field,
        to: u16,
    },
    /// `ip daddr set value`: rewrites an address, the destination MAC or the EtherType in this packet only, without connection tracking.
    Rewrite {
        field: Field,
        to: Value,
    },
    /// `update @set { a . b }`: adds an element to a set with a timeout, or starts its timeout again.
    Remember {
        key: Vec<Field>,
        set: String,
    },
    /// `delete @set { a . b }`
    Forget {
        key: Vec<Field>,
        set: String,
    },
    /// `update @map { a . b timeout seconds : data }`. An existing entry keeps its data.
    RememberEntry {
        key: Vec<Field>,
        data: Field,
        map: String,
        seconds: u32,
    },
    /// `delete @map { a . b : data }`. The kernel demands data, and ignores it.
    ForgetEntry {
        key: Vec<Field>,
        data: Field,
        map: String,
    },
    /// `dup to a . b map @map`
    DupMap {
        key: Vec<Field>,
        map: String,
    },
    /// `tcp flags & bits != 0`
    AnyTcpFlag(u8),
    /// `ct original zone set @ll,80,16`: tracks requests apart by the last two bytes of their source MAC. The chain must have the
    /// priority raw.
    ZoneBySender,
    /// `ct original zone set zone`. The chain must have the priority raw.
    SetZone(u16),
    /// `ct direction reply ct original zone zone`
    ReplyInZone(u16),
    /// Gives this IPv6 packet the destination address and port that its connection had before DNAT. An earlier statement of the
    /// rule must match the protocol, TCP or UDP.
    UndoDnat {
        protocol: u8,
    },
    /// `ip6 saddr set ct original ip6 saddr`
    RestoreSource,
    /// `meta iiftype ether`
    FromEthernet,
    /// `ether saddr set a . b map @map`. An earlier statement of the rule must be [`Statement::FromEthernet`].
    SetSourceMacFromMap {
        key: Vec<Field>,
        map: String,
    },
    /// `ct label set bit`, for a bit below 128.
    SetCtLabel(u8),
    /// `meta pkttype set host`: the packet counts as sent to the link's own MAC.
    ForThisHost,
}
