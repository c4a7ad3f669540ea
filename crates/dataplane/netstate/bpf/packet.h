// Reads the headers of an IPv4 or IPv6 packet.
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <stdbool.h>

#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#define TCP_FIN 0x01
#define TCP_SYN 0x02
#define TCP_RST 0x04
#define TCP_ACK 0x10
// Packets with more IPv6 extension headers count as malformed.
#define EXTENSION_HEADERS 4

// An IPv6 address, or an IPv4 address mapped into IPv6.
struct address {
	__be32 words[4];
};

enum fragment { WHOLE, FIRST_FRAGMENT, LATER_FRAGMENT };

struct packet {
	struct address from, to;
	// An echo's identifier counts as the port of who asks.
	__be16 from_port, to_port;
	__be32 id;	// identifies the fragments of a packet
	__u32 seq, ack;	// TCP's
	__u32 payload;	// where the header of `protocol` begins
	__be16 stamp;	// IPv4's identification, or the end of IPv6's flow label
	__u8 protocol;	// `IPPROTO_ICMP` also for ICMPv6
	__u8 kind;	// TCP's flags, or ICMP's type
	__u8 fragment;
	__u8 tos;	// or IPv6's traffic class
	bool is_syn, is_bare_ack;
	bool is_unreachable; // an ICMP error that says so, and is not about the MTU
};

// Copies a header from the packet. Returns false if that is too short. Where it can, it saves the call of a helper.
#define LOAD(skb, start, header) ({                                                        \
	typeof(header) at = (void *)(long)(skb)->data + (start);                           \
	bool is_direct = __builtin_constant_p(start) && (void *)(at + 1) <= (void *)(long)(skb)->data_end; \
	if (is_direct)                                                                     \
		*(header) = *at;                                                           \
	is_direct || !bpf_skb_load_bytes(skb, start, header, sizeof(*at));                 \
})

static __always_inline struct address mapped(__be32 ipv4)
{
	return (struct address){ { 0, 0, bpf_htonl(0xffff), ipv4 } };
}

static __always_inline bool is_same(const struct address *a, const struct address *b)
{
	return !((a->words[0] ^ b->words[0]) | (a->words[1] ^ b->words[1]) | (a->words[2] ^ b->words[2]) | (a->words[3] ^ b->words[3]));
}

static __always_inline bool read_ipv4(struct __sk_buff *skb, __u32 start, struct packet *packet)
{
	struct iphdr ip;

	if (!LOAD(skb, start, &ip) || ip.version != 4 || ip.ihl < 5)
		return false;
	packet->from = mapped(ip.saddr);
	packet->to = mapped(ip.daddr);
	packet->id = packet->stamp = ip.id;
	packet->protocol = ip.protocol;
	packet->tos = ip.tos;
	packet->payload = start + ip.ihl * 4;
	if (ip.frag_off & bpf_htons(0x3fff))
		packet->fragment = ip.frag_off & bpf_htons(0x1fff) ? LATER_FRAGMENT : FIRST_FRAGMENT;
	// The first fragment must have the whole header of TCP: the link's padding is not part of the packet.
	return packet->fragment != FIRST_FRAGMENT || bpf_ntohs(ip.tot_len) >= ip.ihl * 4 + 24;
}

static __always_inline bool read_ipv6(struct __sk_buff *skb, __u32 start, struct packet *packet)
{
	struct ipv6hdr ip;
	struct {
		__u8 next, length;
		__be16 offset;
		__be32 id;
	} extension;

	if (!LOAD(skb, start, &ip) || ip.version != 6)
		return false;
	__builtin_memcpy(&packet->from, &ip.saddr, 16);
	__builtin_memcpy(&packet->to, &ip.daddr, 16);
	__builtin_memcpy(&packet->stamp, &ip.flow_lbl[1], 2);
	packet->tos = ip.priority << 4 | ip.flow_lbl[0] >> 4;
	// It would be taken for an IPv4 address.
	struct address from = mapped(packet->from.words[3]), to = mapped(packet->to.words[3]);
	if (is_same(&from, &packet->from) || is_same(&to, &packet->to))
		return false;
	__u8 next = ip.nexthdr;
	packet->payload = start + sizeof(ip);
	for (int i = 0; i <= EXTENSION_HEADERS; i++) {
		bool is_extension = next == IPPROTO_HOPOPTS || next == IPPROTO_ROUTING || next == IPPROTO_FRAGMENT || next == IPPROTO_DSTOPTS;
		if (!is_extension || packet->fragment == LATER_FRAGMENT) {
			packet->protocol = next == IPPROTO_ICMPV6 ? IPPROTO_ICMP : next;
			return next != IPPROTO_ICMP;
		}
		if (bpf_skb_load_bytes(skb, packet->payload, &extension, sizeof(extension)))
			return false;
		if (next == IPPROTO_FRAGMENT) {
			packet->fragment = extension.offset & bpf_htons(0xfff8) ? LATER_FRAGMENT : FIRST_FRAGMENT;
			packet->id = extension.id;
			extension.length = 0;
		}
		packet->payload += (extension.length + 1) * 8;
		next = extension.next;
	}
	return false;
}

// Fills a zeroed `packet` from the one at `start`. Returns false if that is malformed. One that an ICMP error quotes may end after
// its ports.
static __always_inline bool read_packet(struct __sk_buff *skb, __u32 start, bool v6, bool is_quoted, struct packet *packet)
{
	union {
		__be16 words[7];
		__u8 bytes[14];
		__be32 longs[3];
	} head = {};

	if (!(v6 ? read_ipv6(skb, start, packet) : read_ipv4(skb, start, packet)))
		return false;
	__u8 protocol = packet->protocol;
	bool has_ports = protocol == IPPROTO_TCP || protocol == IPPROTO_UDP || protocol == IPPROTO_SCTP;
	if (packet->fragment == LATER_FRAGMENT || !(has_ports || protocol == IPPROTO_ICMP))
		return true;
	if (protocol == IPPROTO_TCP && !is_quoted) {
		if (bpf_skb_load_bytes(skb, packet->payload, &head, sizeof(head.bytes)))
			return false;
		packet->kind = head.bytes[13];
		packet->seq = bpf_ntohl(head.longs[1]);
		packet->ack = bpf_ntohl(head.longs[2]);
		packet->is_syn = (packet->kind & (TCP_SYN | TCP_ACK | TCP_RST)) == TCP_SYN;
		packet->is_bare_ack = packet->kind == TCP_ACK && skb->len <= packet->payload + (head.bytes[12] >> 4) * 4;
	} else if (bpf_skb_load_bytes(skb, packet->payload, &head, 8)) {
		return false;
	}
	if (has_ports) {
		packet->from_port = head.words[0];
		packet->to_port = head.words[1];
		return true;
	}
	packet->kind = head.bytes[0];
	packet->is_unreachable = v6 ? packet->kind == 1 : packet->kind == 3 && head.bytes[1] != 4;
	// Never 0, so that a request is not taken for the reply to one in the other direction.
	__be16 asker = head.words[2] | bpf_htons(0x8000);
	if (packet->kind == (v6 ? 128 : 8))
		packet->from_port = asker;
	else if (packet->kind == (v6 ? 129 : 0))
		packet->to_port = asker;
	return true;
}

static __always_inline bool is_icmp_error(const struct packet *packet, bool v6)
{
	__u8 type = packet->kind;

	if (packet->protocol != IPPROTO_ICMP || packet->fragment)
		return false;
	return v6 ? type >= 1 && type <= 4 : type == 3 || type == 11 || type == 12;
}

// Whether a packet can be the first of a connection.
static __always_inline bool can_open(const struct packet *packet)
{
	return packet->protocol != IPPROTO_TCP || packet->is_syn;
}
