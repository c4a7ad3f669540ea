//! Translates the statements of a rule into expressions, the instructions of the kernel's nftables virtual machine.

use std::net::IpAddr;

use ipnet::IpNet;

use super::fields::{
    CT_DIRECTION, CT_DST_IP6, CT_LABELS, CT_MARK, CT_ORIGINAL, CT_PROTO_DST, CT_REPLY, CT_SRC_IP6,
    CT_STATE, CT_STATUS, CT_ZONE, LINK_LAYER, Location, META_MARK, META_NFPROTO, META_NFTRACE,
    META_PKTTYPE, META_PROTOCOL, NETWORK, TRANSPORT, VXLAN_VNI, WORD,
};
use super::values;
use crate::conntrack::delete::DST_NAT;
use crate::netlink::wire::{self, Msg};
use crate::row::nft::{Distribution, Family, Field, Rule, Set, Statement, Type, Value};

const NFTA_LIST_ELEM: u16 = 1;
pub(super) const NFTA_EXPR_NAME: u16 = 1;
pub(super) const NFTA_EXPR_DATA: u16 = 2;

const REG_VERDICT: u32 = 0;
/// The first of sixteen 4-byte registers.
const REG32: u32 = 8;
/// The first register after the longest key that we use. The rest has room for an address.
const REG32_HIGH: u32 = REG32 + 8;

pub(super) const CMP_EQ: u32 = 0;
const CMP_NEQ: u32 = 1;

/// The bits for established and related in `ct state`.
const ESTABLISHED_RELATED: u32 = 2 | 4;

const NFT_NG_RANDOM: u32 = 1;

const TCP: u8 = 6;
const UDP: u8 = 17;
/// Offset of the flags in a TCP header.
const TCP_FLAGS: u32 = 13;
const SYN: u8 = 2;
const NFT_EXTHDR_OP_TCPOPT: u32 = 1;
/// The TCP option for the maximum segment size: a kind, a length, and two bytes of data.
const TCPOPT_MAXSEG: u8 = 2;
/// Update the internet checksum after changing the payload.
const NFT_PAYLOAD_CSUM_INET: u32 = 1;
const NFT_PAYLOAD_CSUM_NONE: u32 = 0;
/// Also update the checksum of TCP, UDP or ICMPv6, which covers the addresses.
const NFT_PAYLOAD_L4CSUM_PSEUDOHDR: u32 = 1;
const IPV4_CHECKSUM: u32 = 10;
const ICMP_CHECKSUM: u32 = 2;

const NFT_DYNSET_OP_UPDATE: u32 = 1;
const NFT_DYNSET_OP_DELETE: u32 = 2;

const FIB_RESULT_OIFNAME: u32 = 2;
const FIB_RESULT_ADDRTYPE: u32 = 3;
const FIB_SADDR: u32 = 1;
const FIB_DADDR: u32 = 2;
const RTN_LOCAL: u32 = 2;
const XT_ADDRTYPE_LOCAL: u16 = 1 << 2;

const SNAT: u32 = 0;
const DNAT: u32 = 1;
/// Shift a port range instead of picking a port from it. The offset is counted from port 0.
const NF_NAT_RANGE_PROTO_OFFSET: u32 = 1 << 5;
const NF_NAT_RANGE_NETMAP: u32 = 1 << 6;

pub(super) const NFPROTO_IPV4: u8 = 2;
pub(super) const NFPROTO_IPV6: u8 = 10;

/// Adds an attribute with the expressions of a rule. `set` finds a set in the rule's table.
pub fn put<'a>(
    msg: &mut Msg,
    attr: u16,
    rule: &Rule,
    set: impl Fn(&str) -> Option<&'a Set>,
) -> Result<(), String> {
    let mut result = Ok(());
    msg.nest(attr, |msg| {
        let mut writer = Writer {
            msg,
            family: rule.table.family,
            checked_version: None,
        };
        result = rule
            .body
            .iter()
            .try_for_each(|statement| writer.statement(statement, &set));
    });
    result
}

struct Writer<'m> {
    msg: &'m mut Msg,
    family: Family,
    /// The IP version that earlier expressions of the rule have checked.
    checked_version: Option<u8>,
}

impl Writer<'_> {
    fn expr(&mut self, name: &str, fill: impl FnOnce(&mut Msg)) {
        self.msg.nest(NFTA_LIST_ELEM, |m| {
            m.str(NFTA_EXPR_NAME, name).nest(NFTA_EXPR_DATA, fill);
        });
    }

    fn meta(&mut self, key: u32, reg: u32) {
        self.expr("meta", |m| {
            m.be32(1, reg).be32(2, key);
        });
    }

    fn cmp(&mut self, op: u32, reg: u32, bytes: &[u8]) {
        self.expr("cmp", |m| {
            m.be32(1, reg).be32(2, op);
            values::put_bytes(m, 3, bytes);
        });
    }

    fn immediate(&mut self, reg: u32, bytes: &[u8]) {
        self.expr("immediate", |m| {
            m.be32(1, reg);
            values::put_bytes(m, 2, bytes);
        });
    }

    fn mask(&mut self, reg: u32, mask: &[u8]) {
        self.expr("bitwise", |m| {
            m.be32(1, reg).be32(2, reg).be32(3, mask.len() as u32);
            values::put_bytes(m, 4, mask);
            values::put_bytes(m, 5, &vec![0; mask.len()]);
        });
    }

    /// Adds a check of the IP version if the field needs one and the table's family has packets of both.
    fn check_version(&mut self, field: Field) {
        let wanted = match field {
            Field::IpSaddr | Field::IpDaddr | Field::IpProtocol => NFPROTO_IPV4,
            Field::Ip6Saddr | Field::Ip6Daddr | Field::Ip6NextHeader => NFPROTO_IPV6,
            _ => return,
        };
        if self.checked_version.replace(wanted) == Some(wanted) {
            return;
        }
        match self.family {
            Family::Ip | Family::Ip6 => {}
            Family::Inet => {
                self.meta(META_NFPROTO, REG32);
                self.cmp(CMP_EQ, REG32, &[wanted]);
            }
            Family::Bridge | Family::Netdev => {
                let ether_type: u16 = if wanted == NFPROTO_IPV4 {
                    0x0800
                } else {
                    0x86dd
                };
                self.meta(META_PROTOCOL, REG32);
                self.cmp(CMP_EQ, REG32, &ether_type.to_be_bytes());
            }
        }
    }

    fn load(&mut self, field: Field, reg: u32) {
        self.load_from(field.location(), field.kind().bytes() as u32, reg);
    }

    fn load_from(&mut self, source: Location, bytes: u32, reg: u32) {
        match source {
            Location::Payload { base, offset } => self.expr("payload", |m| {
                m.be32(1, reg).be32(2, base).be32(3, offset).be32(4, bytes);
            }),
            Location::Meta(key) => self.meta(key, reg),
            Location::Ct(key) => self.expr("ct", |m| {
                m.be32(1, reg).be32(2, key);
            }),
            Location::Route(key) => self.expr("rt", |m| {
                m.be32(1, reg).be32(2, key);
            }),
            Location::ReturnLink => self.expr("fib", |m| {
                m.be32(1, reg)
                    .be32(2, FIB_RESULT_OIFNAME)
                    .be32(3, FIB_SADDR);
            }),
            Location::Hash { of, modulus } => {
                self.load(of, REG32_HIGH);
                self.expr("hash", |m| {
                    m.be32(1, REG32_HIGH)
                        .be32(2, reg)
                        .be32(3, of.kind().bytes() as u32)
                        .be32(4, modulus)
                        .be32(5, Distribution::HASH_SEED);
                });
            }
        }
    }

    /// Loads a field of the connection's original direction into the first register.
    fn load_original(&mut self, key: u32) {
        self.expr("ct", |m| {
            m.be32(1, REG32).be32(2, key).u8(3, CT_ORIGINAL);
        });
    }

    /// Stores the first register as the zone of the connection's original direction.
    fn store_zone(&mut self) {
        self.expr("ct", |m| {
            m.be32(2, CT_ZONE).u8(3, CT_ORIGINAL).be32(4, REG32);
        });
    }

    /// Stores the first register as a port of TCP or UDP.
    fn store_port(&mut self, protocol: u8, field: Field) -> Result<(), String> {
        let checksum_offset = match protocol {
            TCP => 16,
            UDP => 6,
            _ => return Err(format!("cannot set a port of protocol {protocol}")),
        };
        if field.kind() != Type::Port {
            return Err(format!("{field} is not a port"));
        }
        let checksum = (NFT_PAYLOAD_CSUM_INET, checksum_offset);
        self.store(field.location(), 2, Some(checksum));
        Ok(())
    }

    /// Stores the first register. `checksum` is the kind and offset of the checksum to update.
    fn store(&mut self, target: Location, bytes: u32, checksum: Option<(u32, u32)>) {
        match target {
            Location::Payload { base, offset } => self.expr("payload", |m| {
                m.be32(2, base)
                    .be32(3, offset)
                    .be32(4, bytes)
                    .be32(5, REG32);
                if let Some((kind, offset)) = checksum {
                    m.be32(6, kind).be32(7, offset);
                    if base == NETWORK {
                        m.be32(8, NFT_PAYLOAD_L4CSUM_PSEUDOHDR);
                    }
                }
            }),
            Location::Meta(key) => self.expr("meta", |m| {
                m.be32(2, key).be32(3, REG32);
            }),
            Location::Ct(key) => self.expr("ct", |m| {
                m.be32(2, key).be32(4, REG32);
            }),
            // No statement writes to these.
            Location::Route(_) | Location::ReturnLink | Location::Hash { .. } => {}
        }
    }

    /// Loads a concatenation into the first registers. Returns the next free register.
    fn load_key(&mut self, key: &[Field]) -> u32 {
        for field in key {
            self.check_version(*field);
        }
        let mut reg = REG32;
        for field in key {
            self.load(*field, reg);
            reg += field.kind().bytes().div_ceil(4) as u32;
        }
        reg
    }

    fn lookup(&mut self, set: &str, dreg: Option<u32>, not: bool) {
        self.expr("lookup", |m| {
            m.str(1, set).be32(2, REG32);
            if let Some(dreg) = dreg {
                m.be32(3, dreg);
            }
            if not {
                m.be32(5, 1);
            }
        });
    }

    /// Translates to the address in the first register. `ports` are the registers of the port, or of the first and the last
    /// port of a range.
    fn nat(&mut self, kind: u32, family: u8, ports: &[u32]) {
        self.expr("nat", |m| {
            m.be32(1, kind).be32(2, family.into()).be32(3, REG32);
            for (attr, port) in (5..).zip(ports) {
                m.be32(attr, *port);
            }
            if ports.len() > 1 {
                m.be32(7, NF_NAT_RANGE_PROTO_OFFSET);
            }
        });
    }

    /// Matches if any of `bits` is set in a field of the connection.
    fn match_ct_bits(&mut self, key: u32, bits: u32) {
        self.expr("ct", |m| {
            m.be32(1, REG32).be32(2, key);
        });
        self.mask(REG32, &bits.to_ne_bytes());
        self.cmp(CMP_NEQ, REG32, &[0; 4]);
    }

    fn load_tcp_flags(&mut self, bits: u8) {
        self.load(Field::L4Proto, REG32);
        self.cmp(CMP_EQ, REG32, &[TCP]);
        let flags = Location::Payload {
            base: TRANSPORT,
            offset: TCP_FLAGS,
        };
        self.load_from(flags, 1, REG32);
        self.mask(REG32, &[bits]);
    }

    /// Translates to a fixed address.
    fn nat_to(&mut self, kind: u32, to: IpAddr, ports: &[u16]) {
        let family = if to.is_ipv4() {
            NFPROTO_IPV4
        } else {
            NFPROTO_IPV6
        };
        if self.family == Family::Inet {
            let field = if to.is_ipv4() {
                Field::IpDaddr
            } else {
                Field::Ip6Daddr
            };
            self.check_version(field);
        }
        self.immediate(REG32, &values::value(&Value::Ip(to)));
        // From the first register after an IPv6 address on.
        let registers: Vec<u32> = (REG32 + 4..).take(ports.len()).collect();
        for (register, port) in registers.iter().zip(ports) {
            self.immediate(*register, &port.to_be_bytes());
        }
        self.nat(kind, family, &registers);
    }

    fn statement<'a>(
        &mut self,
        statement: &Statement,
        set: impl Fn(&str) -> Option<&'a Set>,
    ) -> Result<(), String> {
        let op = |not: bool| if not { CMP_NEQ } else { CMP_EQ };
        match statement {
            Statement::Match { field, not, value } => {
                if field.kind() != value.kind() {
                    return Err(format!("{field} cannot be compared with {value}"));
                }
                self.load_key(&[*field]);
                self.cmp(op(*not), REG32, &values::value(value));
            }
            Statement::MatchPrefix { field, not, prefix } => {
                let kind = Value::Ip(prefix.addr()).kind();
                if field.kind() != kind {
                    return Err(format!("{field} cannot be compared with {prefix}"));
                }
                self.load_key(&[*field]);
                let network = values::value(&Value::Ip(prefix.network()));
                if prefix.prefix_len() < prefix.max_prefix_len() {
                    self.mask(REG32, &netmask(prefix));
                }
                self.cmp(op(*not), REG32, &network);
            }
            Statement::InSet {
                key,
                not,
                set: name,
            } => {
                let map = find_set(key, name, &set)?.data.is_some();
                if map && *not {
                    return Err(format!("a negated match is not possible with map {name}"));
                }
                self.load_key(key);
                // Looking up a map always returns its data, even though it is not needed here.
                self.lookup(name, map.then_some(REG32), *not);
            }
            Statement::Vmap { key, map } => {
                find_set(key, map, &set)?;
                self.load_key(key);
                self.lookup(map, Some(REG_VERDICT), false);
            }
            Statement::FibLocal { saddr, not } => {
                let side = if *saddr { FIB_SADDR } else { FIB_DADDR };
                self.expr("fib", |m| {
                    m.be32(1, REG32).be32(2, FIB_RESULT_ADDRTYPE).be32(3, side);
                });
                self.cmp(op(*not), REG32, &RTN_LOCAL.to_ne_bytes());
            }
            Statement::AddrtypeLocal => self.expr("match", |m| {
                // `struct xt_addrtype_info_v1`: the source's types, the destination's, and flags.
                let info = [0, XT_ADDRTYPE_LOCAL, 0, 0].map(u16::to_ne_bytes);
                m.str(1, "addrtype").be32(2, 1).put(3, info.as_flattened());
            }),
            Statement::CtEstablishedRelated => self.match_ct_bits(CT_STATE, ESTABLISHED_RELATED),
            Statement::CtStatusDnat => self.match_ct_bits(CT_STATUS, DST_NAT),
            Statement::MatchMark { value, mask } | Statement::MatchCtMark { value, mask } => {
                let field = match statement {
                    Statement::MatchMark { .. } => Field::MetaMark,
                    _ => Field::CtMark,
                };
                self.load(field, REG32);
                self.mask(REG32, &mask.to_ne_bytes());
                self.cmp(CMP_EQ, REG32, &value.to_ne_bytes());
            }
            Statement::MatchVni(vni) => {
                let field = Location::Payload {
                    base: TRANSPORT,
                    offset: VXLAN_VNI,
                };
                self.load_from(field, 3, REG32);
                self.cmp(CMP_EQ, REG32, &vni.to_be_bytes()[1..]);
            }
            Statement::Dup(via) => {
                self.immediate(REG32, &values::value(&Value::Ip(*via)));
                self.expr("dup", |m| {
                    m.be32(1, REG32);
                });
            }
            Statement::Trace => {
                self.immediate(REG32, &[1]);
                self.store(Location::Meta(META_NFTRACE), 1, None);
            }
            Statement::Notrack => self.expr("notrack", |_| {}),
            Statement::Counter => self.expr("counter", |m| {
                m.put(1, &[0; 8]).put(2, &[0; 8]);
            }),
            Statement::Verdict(verdict) => self.expr("immediate", |m| {
                m.be32(1, REG_VERDICT);
                values::put_verdict(m, 2, verdict);
            }),
            Statement::MasqueradeRandomly => self.expr("masq", |data| {
                const NFTA_MASQ_FLAGS: u16 = 1;
                const NF_NAT_RANGE_PROTO_RANDOM_FULLY: u32 = 1 << 4;
                data.be32(NFTA_MASQ_FLAGS, NF_NAT_RANGE_PROTO_RANDOM_FULLY);
            }),
            Statement::Masquerade => self.expr("masq", |_| {}),
            Statement::SnatPrefix(prefix) => {
                self.immediate(REG32, &prefix.network().octets());
                self.immediate(REG32 + 4, &prefix.broadcast().octets());
                self.expr("nat", |m| {
                    m.be32(1, SNAT).be32(2, NFPROTO_IPV4.into());
                    m.be32(3, REG32).be32(4, REG32 + 4);
                    m.be32(7, NF_NAT_RANGE_NETMAP);
                });
            }
            Statement::Snat { to, port } => self.nat_to(SNAT, *to, port.as_slice()),
            Statement::Dnat { to, port } => self.nat_to(DNAT, *to, port.as_slice()),
            Statement::DnatShifted { to, ports } => self.nat_to(DNAT, *to, ports),
            Statement::SnatMap { key, map } => {
                let found = find_set(key, map, &set)?;
                let family = match found.data.as_deref() {
                    Some([Type::Ipv4]) => NFPROTO_IPV4,
                    Some([Type::Ipv6]) => NFPROTO_IPV6,
                    _ => return Err(format!("map {map} does not hold an address")),
                };
                self.load_key(key);
                self.lookup(map, Some(REG32), false);
                self.nat(SNAT, family, &[]);
            }
            Statement::DnatMap { key, map } => {
                let found = find_set(key, map, &set)?;
                let (family, ports) = nat_target(found)?;
                self.load_key(key);
                self.lookup(map, Some(REG32), false);
                self.nat(DNAT, family, &ports);
            }
            Statement::DnatBalanced {
                key,
                distribution,
                targets,
                map,
            } => {
                let found = set(map).ok_or_else(|| format!("there is no map {map}"))?;
                let kinds = key.iter().map(|f| f.kind()).chain([Type::Mark]);
                let (family, ports) = nat_target(found)?;
                if !kinds.eq(found.key.iter().copied()) {
                    return Err(format!(
                        "the types of the fields differ from those of {found}"
                    ));
                }
                if let Distribution::Hash(field) = distribution {
                    self.check_version(*field);
                }
                let number = self.load_key(key);
                match distribution {
                    Distribution::Random => self.expr("numgen", |m| {
                        m.be32(1, number).be32(2, *targets).be32(3, NFT_NG_RANDOM);
                    }),
                    Distribution::Hash(field) => {
                        let hash = Location::Hash {
                            of: *field,
                            modulus: *targets,
                        };
                        self.load_from(hash, WORD, number);
                    }
                }
                self.lookup(map, Some(REG32), false);
                self.nat(DNAT, family, &ports);
            }
            Statement::SetMetaMark(mark) => {
                self.immediate(REG32, &mark.to_ne_bytes());
                self.store(Location::Meta(META_MARK), WORD, None);
            }
            Statement::SetMetaMarkFromMap { key, map } => {
                if find_set(key, map, &set)?.data.as_deref() != Some(&[Type::Mark]) {
                    return Err(format!("map {map} does not hold a mark"));
                }
                self.load_key(key);
                self.lookup(map, Some(REG32), false);
                self.store(Location::Meta(META_MARK), WORD, None);
            }
            Statement::FromEthernet => {
                const META_IIFTYPE: u32 = 8;
                const ARPHRD_ETHER: u16 = 1;
                self.meta(META_IIFTYPE, REG32);
                self.cmp(CMP_EQ, REG32, &ARPHRD_ETHER.to_ne_bytes());
            }
            Statement::SetSourceMacFromMap { key, map } => {
                if find_set(key, map, &set)?.data.as_deref() != Some(&[Type::Mac]) {
                    return Err(format!("map {map} does not hold a MAC address"));
                }
                self.load_key(key);
                self.lookup(map, Some(REG32), false);
                self.store(Field::EtherSaddr.location(), Type::Mac.bytes() as u32, None);
            }
            Statement::SetCtMark(mark) => {
                self.immediate(REG32, &mark.to_ne_bytes());
                self.store(Location::Ct(CT_MARK), WORD, None);
            }
            Statement::Copy { from, to } => {
                self.load_from(from.location(), WORD, REG32);
                self.store(to.location(), WORD, None);
            }
            Statement::ClampMss(size) => {
                self.load_tcp_flags(SYN);
                self.cmp(CMP_EQ, REG32, &[SYN]);
                self.immediate(REG32, &size.to_be_bytes());
                self.expr("exthdr", |m| {
                    m.u8(2, TCPOPT_MAXSEG)
                        .be32(3, 2)
                        .be32(4, 2)
                        .be32(6, NFT_EXTHDR_OP_TCPOPT)
                        .be32(7, REG32);
                });
            }
            Statement::SetPort {
                protocol,
                field,
                to,
            } => {
                self.immediate(REG32, &to.to_be_bytes());
                self.store_port(*protocol, *field)?;
            }
            Statement::UndoDnat { protocol } => {
                self.load_original(CT_DST_IP6);
                let checksum = (NFT_PAYLOAD_CSUM_NONE, 0);
                self.store(Field::Ip6Daddr.location(), 16, Some(checksum));
                self.load_original(CT_PROTO_DST);
                self.store_port(*protocol, Field::ThDport)?;
            }
            Statement::RestoreSource => {
                self.load_original(CT_SRC_IP6);
                let checksum = (NFT_PAYLOAD_CSUM_NONE, 0);
                self.store(Field::Ip6Saddr.location(), 16, Some(checksum));
            }
            Statement::SetCtLabel(bit) => {
                let labels = 1_u128.checked_shl((*bit).into());
                let labels = labels.ok_or_else(|| format!("there is no label {bit}"))?;
                self.immediate(REG32, &labels.to_ne_bytes());
                self.store(Location::Ct(CT_LABELS), 16, None);
            }
            Statement::ForThisHost => {
                self.immediate(REG32, &[libc::PACKET_HOST]);
                self.store(Location::Meta(META_PKTTYPE), 1, None);
            }
            Statement::Rewrite { field, to } => {
                let checksum = match field {
                    _ if field.kind() != to.kind() => Err(format!("{field} cannot be set to {to}")),
                    Field::EtherType | Field::EtherDaddr => Ok(None),
                    Field::IpSaddr | Field::IpDaddr => {
                        Ok(Some((NFT_PAYLOAD_CSUM_INET, IPV4_CHECKSUM)))
                    }
                    Field::Ip6Saddr | Field::Ip6Daddr => Ok(Some((NFT_PAYLOAD_CSUM_NONE, 0))),
                    Field::QuotedSaddr
                    | Field::QuotedDaddr
                    | Field::Quoted6Saddr
                    | Field::Quoted6Daddr => Ok(Some((NFT_PAYLOAD_CSUM_INET, ICMP_CHECKSUM))),
                    _ => Err(format!("{field} cannot be set")),
                }?;
                self.check_version(*field);
                self.immediate(REG32, &values::value(to));
                self.store(field.location(), to.kind().bytes() as u32, checksum);
            }
            Statement::Remember { key, set: name } | Statement::Forget { key, set: name } => {
                let operation = match statement {
                    Statement::Remember { .. } => NFT_DYNSET_OP_UPDATE,
                    _ => NFT_DYNSET_OP_DELETE,
                };
                find_set(key, name, &set)?;
                self.load_key(key);
                self.expr("dynset", |m| {
                    m.str(1, name).be32(3, operation).be32(4, REG32);
                });
            }
            Statement::RememberEntry { key, data, map, .. }
            | Statement::ForgetEntry { key, data, map } => {
                find_set(key, map, &set)?;
                let data_reg = self.load_key(key);
                self.load(*data, data_reg);
                self.expr("dynset", |m| {
                    m.str(1, map).be32(4, REG32).be32(5, data_reg);
                    if let Statement::RememberEntry { seconds, .. } = statement {
                        let milliseconds = u64::from(*seconds) * 1000;
                        m.be32(3, NFT_DYNSET_OP_UPDATE)
                            .put(6, &milliseconds.to_be_bytes());
                    } else {
                        m.be32(3, NFT_DYNSET_OP_DELETE);
                    }
                });
            }
            Statement::DupMap { key, map } => {
                find_set(key, map, &set)?;
                self.load_key(key);
                self.lookup(map, Some(REG32), false);
                self.expr("dup", |m| {
                    m.be32(1, REG32);
                });
            }
            Statement::AnyTcpFlag(bits) => {
                self.load_tcp_flags(*bits);
                self.cmp(CMP_NEQ, REG32, &[0]);
            }
            Statement::ZoneBySender => {
                let sender = Location::Payload {
                    base: LINK_LAYER,
                    offset: 10,
                };
                self.load_from(sender, 2, REG32);
                self.store_zone();
            }
            Statement::SetZone(zone) => {
                self.immediate(REG32, &zone.to_ne_bytes());
                self.store_zone();
            }
            Statement::ReplyInZone(zone) => {
                self.load_from(Location::Ct(CT_DIRECTION), 1, REG32);
                self.cmp(CMP_EQ, REG32, &[CT_REPLY]);
                self.load_original(CT_ZONE);
                self.cmp(CMP_EQ, REG32, &zone.to_ne_bytes());
            }
        }
        Ok(())
    }
}

/// Finds a set or map, and checks that the types of the fields match its key.
fn find_set<'a>(
    key: &[Field],
    name: &str,
    set: impl Fn(&str) -> Option<&'a Set>,
) -> Result<&'a Set, String> {
    let found = set(name).ok_or_else(|| format!("there is no set or map {name}"))?;
    if key.iter().map(|f| f.kind()).eq(found.key.iter().copied()) {
        Ok(found)
    } else {
        Err(format!(
            "the types of the fields differ from those of {found}"
        ))
    }
}

/// For a map whose data is an address and at most `max_ports` ports: the address family, and the registers of the ports
/// after a lookup.
fn nat_target(map: &Set) -> Result<(u8, Vec<u32>), String> {
    let (family, width, ports) = match map.data.as_deref() {
        Some([Type::Ipv4, ports @ ..]) => (NFPROTO_IPV4, 1, ports),
        Some([Type::Ipv6, ports @ ..]) => (NFPROTO_IPV6, 4, ports),
        _ => return Err(format!("{map} does not hold addresses")),
    };
    let first = REG32 + width;
    if ports.len() > 1 || ports.iter().any(|p| *p != Type::Port) {
        return Err(format!("{map} holds more than addresses and ports"));
    }
    Ok((family, (first..).take(ports.len()).collect()))
}

/// Whether `nft` has loaded this rule from its own listing, in which a shift of ports looks like a choice among them.
pub fn has_lost_port_offset(expressions: &[u8]) -> bool {
    wire::attrs(expressions).any(|(_, item)| {
        let data = wire::attr(item, NFTA_EXPR_DATA).unwrap_or_default();
        let number = |kind| wire::attr(data, kind).and_then(wire::be32).unwrap_or(0);
        wire::attr(item, NFTA_EXPR_NAME).map(wire::text).as_deref() == Some("nat")
            && number(5) != number(6)
            && number(7) & NF_NAT_RANGE_PROTO_OFFSET == 0
    })
}

/// Returns the packets that the counter among a rule's expressions has counted.
pub fn counted_packets(expressions: &[u8]) -> Option<u64> {
    let (_, counter) = wire::attrs(expressions).find(|(_, item)| {
        wire::attr(item, NFTA_EXPR_NAME).map(wire::text).as_deref() == Some("counter")
    })?;
    wire::be64(wire::attr(wire::attr(counter, NFTA_EXPR_DATA)?, 2)?)
}

fn netmask(prefix: &IpNet) -> Vec<u8> {
    values::value(&Value::Ip(prefix.netmask()))
}
