// The fast path of overlay networks. Carries packets between containers in the same VXLAN packets as the kernel, but past the
// network's bridge, its VXLAN device and most queues.
//
//   container ─► veth ▶send ─────► crossing ▶leave ──────► uplink              to another host
//   container ◄─ veth ◄──── deliver◀ crossing ◄── receive◀ uplink              from another host
//   container ─► veth ▶send ─────► veth ─► container                           on this host
//
// ▶ is a program on packets that a link receives. The "crossing" is a veth pair between the network's namespace and the host's,
// which packets cross without a queue.
//
// # The kernel decides
//
// The first packet of each flow, and then ten in a second, go through bridge and VXLAN device, and so through routing, firewall
// and IPsec:
//
//   container ─► veth ─► bridge ─► VXLAN device ─► routing, firewall, IPsec ─► note_route▶ uplink
//   container ◄─ veth ◄─ bridge ◄─ ◀note_sender VXLAN device ◄─ firewall, IPsec ◄───────── uplink
//
// `note_route` remembers how that packet left, and for the next tenth of a second the fast path sends its flow in the same way.
// If the firewall drops it or IPsec encrypts it, `note_route` does not see it, and the flow goes on through the kernel. So
// these programs know no rule, route or neighbour, and changes apply even while the daemon is stopped. Only a rule that treats the
// packets of one flow differently needs the daemon, which then sets `suspended`.
//
// The kernel also gets what the maps do not name: broadcasts, ARP, containers that were not announced, hosts with IPv6, and
// packets that are longer than one that it has sent to the same host (it tells their sender if they are too long).
//
// Fragments between hosts always go through the kernel. Its path has more queues, so a fragment on
// the fast path would overtake the earlier ones of its datagram.
//
// # Encrypted networks
//
// Their VXLAN sockets are in a namespace of their own, where the uplink is the TUN device of the process that encrypts. Their
// crossings lead there. Each such namespace has its own programs and maps: those on the host's NIC know no encrypted network, and
// so neither send nor accept its packets.
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/if_packet.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/pkt_cls.h>
#include <linux/udp.h>
#include <stdbool.h>

#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

// Results of a program on a link: let others look at the packet, then the kernel; or drop it.
#define NEXT TC_ACT_UNSPEC
#define DROP TC_ACT_SHOT

// How long the kernel's decision about a packet applies to others, in nanoseconds.
#define VALID 100000000
// The mark of packets between `leave` and `note_route`, which must not learn from them.
#define FAST 0x706f6e74
// `SPOOFED_MAC_MARK` in Rust.
#define SPOOFED_MAC 0x70000070

// An Ethernet header. Packets are only aligned to two bytes.
struct mac {
	__u16 words[3];
};
struct frame {
	struct mac to, from;
	__be16 type;
};

// A VXLAN packet, from its IP header to the Ethernet header of the frame inside.
struct tunnel {
	struct iphdr ip;
	struct udphdr udp;
	__be32 flags, vni;
	struct frame frame;
} __attribute__((packed, aligned(2)));
#define VXLAN_HAS_VNI bpf_htonl(0x08000000)
// The length of what VXLAN adds to a frame.
#define OVERHEAD sizeof(struct tunnel)

// A container's MAC address on a network.
struct address {
	__u32 vni;
	struct mac mac;
	__u16 padding;
};
struct place {
	__be32 host; // its VTEP
	__u32 port;  // on this host: the container's veth in the network's namespace; otherwise 0
	__u32 flags;
};
#define ROUTER 1u
// Packets between a container with the first flag and one with the second have to pass the bridge, where rules may translate them.
#define SELF_MANAGED 2u
#define ON_DOCKER 4u
// Packets to the container have to pass its policy filter (`policy_filter.bpf.c`). A port's number
// can carry this flag.
#define FILTERED (1u << 31)
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 1 << 17);
	__type(key, struct address);
	__type(value, struct place);
} places SEC(".maps");

struct network {
	__be32 host;	// the VTEP of this host
	__u32 port;	// UDP port of the tunnels
	__u32 crossing; // the host's end of the crossing
};
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 1 << 12);
	__type(key, __u32); // VNI
	__type(value, struct network);
} networks SEC(".maps");

// How the kernel sends packets to another host.
struct route {
	__u64 since;
	__u32 link;	   // where they leave
	__u32 longest;	   // the length of the longest IP packet in a tunnel since then
	struct iphdr ip;   // the headers of one of them
	struct frame frame;
	__u16 padding[3];
};
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 1 << 13);
	__type(key, __be32); // VTEP
	__type(value, struct route);
} routes SEC(".maps");

// One direction of a connection between containers on two hosts. Firewall rules can tell flows apart by any of these fields.
struct flow {
	__be32 host; // the other host's VTEP
	__u8 direction;
	__u8 protocol;
	struct frame frame;
	__u32 vni;
	__be16 ports[2];
	__u8 addresses[32];
};
enum direction { SENT, RECEIVED };

// When the kernel last let a packet of a flow pass. An entry with only host and direction stands for the latest such flow, and is
// for the daemon.
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 1 << 14);
	__type(key, struct flow);
	__type(value, __u64);
} flows SEC(".maps");

// Not 0 while a firewall rule has to see every packet. No flow is allowed then.
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, __u32);
} suspended SEC(".maps");

// Frames that a network has exchanged with other hosts on the fast path. CPUs count in separate cache lines.
#define SLOTS 32
struct traffic {
	struct slot {
		__u64 packets[2], bytes[2]; // by direction
		__u64 padding[4];
	} slots[SLOTS];
};
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 1 << 12);
	__type(key, __u32); // VNI
	__type(value, struct traffic);
} traffic SEC(".maps");

// Returns the bytes of a packet at `start` as a struct, or NULL if it is shorter.
#define AT(type, skb, start) ({                                                           \
	type *head = (void *)(long)(skb)->data + (start);                                 \
	(void *)(head + 1) > (void *)(long)(skb)->data_end ? NULL : head;                 \
})

static __always_inline struct place *find(__u32 vni, const struct mac *mac)
{
	struct address address = { vni, *mac, 0 };

	return bpf_map_lookup_elem(&places, &address);
}

static __always_inline bool needs_bridge(const struct place *here, const struct place *there)
{
	return here->flags & SELF_MANAGED && there->flags & ON_DOCKER;
}

// Another CPU may have noted a time after `now`.
static __always_inline bool is_valid(__u64 since, __u64 now)
{
	return now < since + VALID;
}

enum content { UNREADABLE, WHOLE, FRAGMENT };

// Completes a flow from the IP packet at `start`.
static __always_inline enum content read_flow(struct __sk_buff *skb, __u32 start, struct flow *flow)
{
	enum content content = WHOLE;
	union {
		struct iphdr v4;
		struct ipv6hdr v6;
	} ip;

	if (flow->frame.type == bpf_htons(ETH_P_IP) && !bpf_skb_load_bytes(skb, start, &ip, sizeof(ip.v4))) {
		flow->protocol = ip.v4.protocol;
		__builtin_memcpy(flow->addresses, &ip.v4.saddr, 8);
		// Only the first fragment has ports.
		if (ip.v4.frag_off & bpf_htons(0x1fff))
			return FRAGMENT;
		if (ip.v4.frag_off & bpf_htons(0x2000))
			content = FRAGMENT;
		start += ip.v4.ihl * 4;
	} else if (flow->frame.type == bpf_htons(ETH_P_IPV6) && !bpf_skb_load_bytes(skb, start, &ip, sizeof(ip.v6))) {
		flow->protocol = ip.v6.nexthdr;
		__builtin_memcpy(flow->addresses, &ip.v6.saddr, 32);
		start += sizeof(ip.v6);
		// A fragment header may follow these extension headers.
		if (flow->protocol == IPPROTO_HOPOPTS || flow->protocol == IPPROTO_ROUTING || flow->protocol == IPPROTO_DSTOPTS)
			return FRAGMENT;
		if (flow->protocol == IPPROTO_FRAGMENT) {
			struct {
				__u8 next, reserved;
				__be16 offset;
				__be32 id;
			} header;

			if (bpf_skb_load_bytes(skb, start, &header, sizeof(header)) || header.offset & bpf_htons(0xfff8))
				return FRAGMENT;
			content = FRAGMENT;
			flow->protocol = header.next;
			start += sizeof(header);
		}
	} else {
		return UNREADABLE;
	}
	bool has_ports = flow->protocol == IPPROTO_TCP || flow->protocol == IPPROTO_UDP || flow->protocol == IPPROTO_SCTP;
	if (has_ports && bpf_skb_load_bytes(skb, start, flow->ports, sizeof(flow->ports)))
		return UNREADABLE;
	return content;
}

// Whether the kernel has just let another packet of this flow pass.
static __always_inline bool is_allowed(const struct flow *flow, __u64 now)
{
	__u64 *since = bpf_map_lookup_elem(&flows, flow);

	return since && is_valid(*since, now);
}

// Completes a flow from the IP packet at `start`, and decides whether that takes the fast path.
static __always_inline bool admit(struct __sk_buff *skb, __u32 start, struct flow *flow, __u64 now)
{
	enum content content = read_flow(skb, start, flow);

	if (content == UNREADABLE || !is_allowed(flow, now))
		return false;
	// The flow's next packet has to follow the fragments through the kernel's queues.
	if (content == FRAGMENT)
		bpf_map_delete_elem(&flows, flow);
	return content == WHOLE;
}

// Notes that the kernel has let a packet of this flow pass.
static __always_inline void allow(const struct flow *flow, enum content content, __u64 now)
{
	struct flow any = { .host = flow->host, .direction = flow->direction };
	__u32 first = 0, *is_suspended = bpf_map_lookup_elem(&suspended, &first);

	if (!is_suspended || *is_suspended)
		return;
	if (content == WHOLE && !is_allowed(flow, now))
		bpf_map_update_elem(&flows, flow, &now, BPF_ANY);
	if (!is_allowed(&any, now))
		bpf_map_update_elem(&flows, &any, &now, BPF_ANY);
}

static __always_inline void count(__u32 vni, enum direction direction, __u32 bytes)
{
	struct traffic *counters = bpf_map_lookup_elem(&traffic, &vni);

	if (counters) {
		struct slot *slot = &counters->slots[bpf_get_smp_processor_id() % SLOTS];
		__sync_fetch_and_add(&slot->packets[direction], 1);
		__sync_fetch_and_add(&slot->bytes[direction], bytes);
	}
}

// Returns the length of the longest IP packet that the kernel or the network card makes of the one at `start`, or 0 if it is
// unknown.
static __always_inline __u32 longest_packet(struct __sk_buff *skb, __u32 start)
{
	__u8 *ip = (void *)(long)skb->data + start;
	__u8 protocol, tcp_offset;
	__u32 ip_len;

	if (!skb->gso_size)
		return skb->len - start;
	if (ip + 20 > (__u8 *)(long)skb->data_end)
		return 0;
	if (ip[0] >> 4 == 4) {
		protocol = ip[9];
		ip_len = (ip[0] & 15) * 4;
	} else {
		protocol = ip[6];
		ip_len = 40;
	}
	if (protocol == IPPROTO_UDP)
		return ip_len + sizeof(struct udphdr) + skb->gso_size;
	if (protocol != IPPROTO_TCP || bpf_skb_load_bytes(skb, start + ip_len + 12, &tcp_offset, 1))
		return 0;
	return ip_len + (tcp_offset >> 4) * 4 + skb->gso_size;
}

// No function that these programs call is only for those under the GPL.
char _license[] SEC("license") = "Apache-2.0";
