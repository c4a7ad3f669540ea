// The policy filter decides which packets a container sends and receives, and counts them by flow.
//
//   container ─► veth ▶guard_out ─► fast path or bridge
//   container ◄─ veth ◀guard_in ◄── fast path or bridge
//
// Both programs are on the outer end of the container's veth pair, where no capability of the container reaches them. Each
// namespace has its own copy, with its own map `own`. The other maps belong to the whole host.
//
// # A connection's first packet
//
//   `members`   the other side's address ─► its group: those with the same service and labels
//   `subnets`   rules, address           ─► the most specific subnet of these rules
//   `grants`    rules, group or subnet, protocol, port ─► allowed
//
// So the number of rules does not matter. The verdict is kept in `connections`, and is checked again ten times a second.
//
// # Proof of identity
//
// `members` may be out of date, because the daemon is stopped or cut off, while the address has a new owner. So a member has its
// group's rights only if the packet proves that it is the sender. On a bridge, the proof is its MAC. On an overlay, where MACs
// follow from addresses, the sender's filter writes a stamp into a field of the IP header that has
// no meaning to the receiver.
#include "packet.h"

#include <linux/pkt_cls.h>

#define NEXT TC_ACT_UNSPEC
#define DROP TC_ACT_SHOT
// Keys must not have padding.
#define COMPACT __attribute__((packed, aligned(4)))

#define SECOND 1000000000ull
#define RECHECK (SECOND / 10)
// How long a connection lives without packets. TCP connections live until the map needs room.
#define IDLE (180 * SECOND)
// How long a first fragment's verdict applies to later fragments, and how long a proof of identity
// covers packets that have none. GSO changes the stamp of all segments but the first.
#define FOLLOW (2 * SECOND)
#define FIRST_EPHEMERAL_PORT 32768

// The daemon has the same numbers.
enum direction { IN, OUT };
enum mode { OFF, AUDIT, ENFORCE };
enum fault { NONE, NO_RULE, SPOOFED, MALFORMED };

struct mac {
	__u16 words[3];
};
struct frame {
	struct mac to, from;
	__be16 type;
};

#define MAP(name, kind, flags, entries, key_type, value_type) \
	struct {                                              \
		__uint(type, BPF_MAP_TYPE_##kind);            \
		__uint(map_flags, flags);                     \
		__uint(max_entries, entries);                 \
		__type(key, key_type);                        \
		__type(value, value_type);                    \
	} name SEC(".maps")

// The cookie of the namespace.
MAP(own, ARRAY, 0, 1, __u32, __u64);

struct link {
	__u64 netns, index;
};
struct endpoint {
	__u64 id, network;
	__u64 rules[2];		      // by direction; 0 allows all
	// IPv4 and IPv6. Further source addresses are in the map `subnets`, under the endpoint's
	// id.
	struct address addresses[2];
	struct mac mac;
	__be16 stamp;		      // 0 for none
	__u8 mode, source_mode;	      // for its rules, and for the check of its source addresses
	__u8 padding[6];
};
MAP(endpoints, HASH, BPF_F_NO_PREALLOC, 1 << 14, struct link, struct endpoint);

struct place {
	__u64 network;
	struct address address;
};
struct member {
	__u64 id, group;
	struct mac mac; // 0 for any
	__be16 stamp;	// 0 for any
};
MAP(members, HASH, BPF_F_NO_PREALLOC, 1 << 17, struct place, struct member);

struct subnet {
	__u32 prefix_len;
	__u64 rules;
	struct address address;
} COMPACT;
MAP(subnets, LPM_TRIE, BPF_F_NO_PREALLOC, 1 << 18, struct subnet, __u64);

struct grant {
	__u32 prefix_len;
	__u64 rules, who;
	__be16 protocol, port;
} COMPACT;
MAP(grants, LPM_TRIE, BPF_F_NO_PREALLOC, 1 << 20, struct grant, __u8);

struct tuple {
	__u64 endpoint;
	struct address peer;
	__be32 ports; // the endpoint's and the peer's, or the id of fragments
	__u16 protocol, is_fragment;
};
struct connection {
	__u64 member;	  // the peer's id; 0 for a stranger
	__u64 checked[2]; // by the direction of the packet
	__u64 proved;
	__be16 port;	  // the server's
	__u8 opener;	  // the direction of its first packet
	__u8 fault;
	__u8 padding[4];
};
MAP(connections, LRU_HASH, 0, 1 << 16, struct tuple, struct connection);

// All connections between an endpoint and a peer to one port. The daemon empties the map every second.
struct flow {
	__u64 endpoint, member;
	struct address peer;
	__be16 port;
	__u8 protocol, opener, fault, is_dropped;
	__u16 padding;
};
struct totals {
	__u64 connections, bytes[2]; // by direction
};
MAP(seen, HASH, BPF_F_NO_PREALLOC, 1 << 14, struct flow, struct totals);
// Packets for which `seen` had no room.
MAP(unseen, ARRAY, 0, 1, __u32, __u64);

// Counts a packet, and returns what becomes of it.
static __always_inline int finish(struct __sk_buff *skb, enum direction direction, struct flow *flow, __u8 mode, bool is_new)
{
	__u32 first = 0;

	flow->is_dropped = flow->fault && mode == ENFORCE;
	struct totals *totals = bpf_map_lookup_elem(&seen, flow);
	if (!totals) {
		struct totals none = {};
		bpf_map_update_elem(&seen, flow, &none, BPF_NOEXIST);
		totals = bpf_map_lookup_elem(&seen, flow);
	}
	if (totals) {
		__sync_fetch_and_add(&totals->bytes[direction], skb->len - ETH_HLEN);
		if (is_new)
			__sync_fetch_and_add(&totals->connections, 1);
	} else {
		__u64 *lost = bpf_map_lookup_elem(&unseen, &first);
		if (lost)
			__sync_fetch_and_add(lost, 1);
	}
	return flow->is_dropped ? DROP : NEXT;
}

// Counts a faulty packet that belongs to no connection.
static __always_inline int refuse(struct __sk_buff *skb, enum direction direction, struct flow *flow, __u8 mode, enum fault fault)
{
	flow->fault = fault;
	return mode == OFF ? NEXT : finish(skb, direction, flow, mode, true);
}

static __always_inline bool is_same_mac(const struct mac *a, const struct mac *b)
{
	return !((a->words[0] ^ b->words[0]) | (a->words[1] ^ b->words[1]) | (a->words[2] ^ b->words[2]));
}

static __always_inline bool is_link_local(const struct address *address)
{
	return address->words[0] == bpf_htonl(0xfe800000);
}

static __always_inline struct member *member_at(const struct endpoint *endpoint, const struct address *address)
{
	struct place place = { endpoint->network, *address };

	return bpf_map_lookup_elem(&members, &place);
}

static __always_inline __u64 *subnet_of(__u64 rules, const struct address *address)
{
	struct subnet subnet = { 64 + 128, rules, *address };

	return bpf_map_lookup_elem(&subnets, &subnet);
}

// Whether the endpoint may send from this address.
static __always_inline bool owns(const struct endpoint *endpoint, const struct address *address)
{
	if (is_same(address, &endpoint->addresses[0]) || is_same(address, &endpoint->addresses[1]) || is_link_local(address))
		return true;
	if (!address->words[3] && !address->words[1] && !address->words[0])
		return !address->words[2] || address->words[2] == bpf_htonl(0xffff);
	__u64 *subnet = subnet_of(endpoint->id, address);
	struct member *member = member_at(endpoint, address);
	// A service's address is a member without an id of its own: see `PolicyFilter::Member` in
	// Rust.
	return subnet && (!member || member->id == member->group);
}

static __always_inline bool is_granted(__u64 rules, __u64 who, __u8 protocol, __be16 port)
{
	struct grant grant = { 64 + 64 + 32, rules, who, bpf_htons(protocol), port };

	return bpf_map_lookup_elem(&grants, &grant);
}

// `group` is 0 for a peer that has none, or has not proved it.
static __always_inline __u8 judge(__u64 rules, __u64 group, const struct address *peer, __u8 protocol, __be16 port)
{
	if (!rules || (group && is_granted(rules, group, protocol, port)))
		return NONE;
	__u64 *subnet = subnet_of(rules, peer);
	return subnet && is_granted(rules, *subnet, protocol, port) ? NONE : NO_RULE;
}

// Fragments need different ids, so they have only half a stamp.
static __always_inline __be16 stamp_mask(const struct packet *packet, bool v6)
{
	return packet->fragment && !v6 ? bpf_htons(0xff00) : 0xffff;
}

static __always_inline bool proves(const struct member *member, const struct frame *frame, const struct packet *packet, bool v6)
{
	struct mac any = {};

	if (member->stamp && (member->stamp ^ packet->stamp) & stamp_mask(packet, v6))
		return false;
	return is_same_mac(&member->mac, &any) || is_same_mac(&member->mac, &frame->from);
}

static __always_inline void stamp(struct __sk_buff *skb, const struct packet *packet, bool v6, __be16 own)
{
	__be16 mask = stamp_mask(packet, v6), stamp = (own & mask) | (packet->stamp & ~mask);

	if (v6) {
		bpf_skb_store_bytes(skb, ETH_HLEN + 2, &stamp, 2, BPF_F_RECOMPUTE_CSUM);
	} else if (!bpf_skb_store_bytes(skb, ETH_HLEN + offsetof(struct iphdr, id), &stamp, 2, 0)) {
		bpf_l3_csum_replace(skb, ETH_HLEN + offsetof(struct iphdr, check), packet->stamp, stamp, 2);
	}
}

static __always_inline struct tuple tuple_of(const struct endpoint *endpoint, const struct packet *packet, enum direction direction)
{
	__u32 own_port = direction == IN ? packet->to_port : packet->from_port;
	__u32 peer_port = direction == IN ? packet->from_port : packet->to_port;

	return (struct tuple){ endpoint->id, direction == IN ? packet->from : packet->to, own_port << 16 | peer_port, packet->protocol, 0 };
}

// Whether this is an ICMP error about a packet of an allowed connection.
static __always_inline bool is_related(struct __sk_buff *skb, const struct endpoint *endpoint, const struct packet *packet, bool v6,
				       enum direction direction)
{
	struct packet quoted = {};

	if (!is_icmp_error(packet, v6) || !read_packet(skb, packet->payload + 8, v6, true, &quoted))
		return false;
	struct tuple tuple = tuple_of(endpoint, &quoted, direction == IN ? OUT : IN);
	struct connection *connection = bpf_map_lookup_elem(&connections, &tuple);
	return connection && (!connection->fault || endpoint->mode != ENFORCE) && (direction == IN || is_same(&packet->to, &tuple.peer));
}

// Whether this is neighbour discovery, MLD or IGMP that stays on the link. The map `subnets` has
// the network's subnets under the network's id.
static __always_inline bool is_link_control(const struct endpoint *endpoint, const struct packet *packet, bool v6)
{
	__u8 type = packet->kind;

	if (packet->fragment)
		return false;
	if (!v6)
		return packet->protocol == IPPROTO_IGMP && bpf_ntohl(packet->to.words[3]) >> 28 == 0xe;
	if (packet->protocol != IPPROTO_ICMP || !((type >= 130 && type <= 133) || type == 135 || type == 136 || type == 143))
		return false;
	return bpf_ntohl(packet->to.words[0]) >> 24 == 0xff || is_link_local(&packet->to) || subnet_of(endpoint->network, &packet->to);
}

// Whether a packet claims an address that is not the endpoint's, or a router's role. Sets `claimed`.
static __always_inline bool is_spoofed(struct __sk_buff *skb, const struct endpoint *endpoint, const struct packet *packet, bool v6,
				       struct address *claimed)
{
	*claimed = packet->from;
	if (!owns(endpoint, claimed))
		return true;
	if (packet->protocol != IPPROTO_ICMP || packet->fragment == LATER_FRAGMENT)
		return false;
	// Redirects, and router advertisements.
	if (v6 ? packet->kind == 134 || packet->kind == 137 : packet->kind == 5)
		return true;
	// A neighbour advertisement.
	return v6 && packet->kind == 136 && (bpf_skb_load_bytes(skb, packet->payload + 8, claimed, 16) || !owns(endpoint, claimed));
}

// Decides about the first packet of a connection, or the first one that is seen.
static __always_inline void open(const struct endpoint *endpoint, const struct member *member, bool is_proved, const struct packet *packet,
				 enum direction direction, const struct address *peer, bool is_under_way, struct connection *connection)
{
	// TCP that began before the filter, or was forgotten: its server is the side without an
	// ephemeral port. Such a packet opens no socket, but could carry data to a stranger.
	bool is_reply = is_under_way && bpf_ntohs(packet->from_port) < FIRST_EPHEMERAL_PORT &&
			bpf_ntohs(packet->to_port) >= FIRST_EPHEMERAL_PORT && (direction == IN || member || !endpoint->rules[OUT]);
	bool is_in = (direction == IN) != is_reply;

	connection->member = member ? member->id : 0;
	connection->opener = is_in ? IN : OUT;
	connection->port = is_reply ? packet->from_port : packet->protocol == IPPROTO_ICMP ? 0 : packet->to_port;
	__u64 group = member && (!is_in || is_proved || is_under_way) ? member->group : 0;
	connection->fault = judge(is_in ? endpoint->rules[IN] : endpoint->rules[OUT], group, peer, packet->protocol, connection->port);
}

// Applies changed rules and members to a connection. Returns false if its peer's address has changed hands.
static __always_inline bool recheck(const struct endpoint *endpoint, const struct member *member, bool is_proved, const struct packet *packet,
				    enum direction direction, const struct address *peer, __u64 now, struct connection *connection)
{
	// Late packets to a container that has ended keep their verdict, so that they are not
	// reported as a new flow.
	if (connection->member && (!member || member->id != connection->member))
		return !member && direction == OUT;
	bool is_in = connection->opener == IN;
	bool needs_proof = is_in && packet->protocol != IPPROTO_TCP;
	if (is_proved)
		connection->proved = now;
	// Without a proof, the next packet is looked at, too.
	if (is_proved || !member || !needs_proof || direction == OUT)
		connection->checked[direction] = now;
	__u64 last_in = direction == IN ? now : connection->checked[IN];
	__u64 group = member && (!needs_proof || last_in < connection->proved + FOLLOW) ? member->group : 0;
	connection->member = member ? member->id : 0;
	connection->fault = judge(is_in ? endpoint->rules[IN] : endpoint->rules[OUT], group, peer, packet->protocol, connection->port);
	return true;
}

static __always_inline int track(struct __sk_buff *skb, const struct endpoint *endpoint, const struct frame *frame,
				 const struct packet *packet, bool v6, enum direction direction, struct flow *flow)
{
	struct tuple tuple = tuple_of(endpoint, packet, direction);
	bool is_tcp = packet->protocol == IPPROTO_TCP, is_later = packet->fragment == LATER_FRAGMENT;
	bool is_syn = is_tcp && (packet->kind & (TCP_SYN | TCP_ACK)) == TCP_SYN;
	__u64 now = bpf_ktime_get_ns();
	struct connection new = {}, *connection = NULL;

	if (is_later)
		tuple = (struct tuple){ endpoint->id, tuple.peer, packet->id, direction, true };
	if (!is_syn)
		connection = bpf_map_lookup_elem(&connections, &tuple);
	if (connection && now > connection->checked[direction] + RECHECK) {
		__u64 in = connection->checked[IN], out = connection->checked[OUT], last = in > out ? in : out;
		if (is_later ? now > last + FOLLOW : !is_tcp && now > last + IDLE) {
			connection = NULL;
		} else if (!is_later) {
			struct member *member = member_at(endpoint, &tuple.peer);
			bool is_proved = direction == IN && member && proves(member, frame, packet, v6);
			if (!recheck(endpoint, member, is_proved, packet, direction, &tuple.peer, now, connection))
				connection = NULL;
		}
	}
	bool is_new = !connection;
	if (connection) {
		new = *connection;
	} else {
		struct member *member = member_at(endpoint, &tuple.peer);
		bool is_proved = direction == IN && member && proves(member, frame, packet, v6);
		open(endpoint, member, is_proved, packet, direction, &tuple.peer, is_tcp && !is_syn && !is_later, &new);
		new.checked[IN] = new.checked[OUT] = now;
		new.proved = is_proved ? now : 0;
	}
	// Dropped packets push nobody's connection out of the map.
	bool passes = !new.fault || endpoint->mode != ENFORCE;
	if (passes && is_new && !is_later)
		bpf_map_update_elem(&connections, &tuple, &new, BPF_ANY);
	if (passes && packet->fragment == FIRST_FRAGMENT) {
		tuple = (struct tuple){ endpoint->id, tuple.peer, packet->id, direction, true };
		new.checked[direction] = now;
		bpf_map_update_elem(&connections, &tuple, &new, BPF_ANY);
	}
	bool is_multicast = bpf_ntohs(frame->to.words[0]) & 0x100;
	if (direction == OUT && endpoint->stamp && (new.member || is_multicast) && (!is_tcp || (is_syn && !packet->fragment)))
		stamp(skb, packet, v6, endpoint->stamp);
	// Empty ACKs are not counted: they are up to half of all packets, and both directions' counters share a cache line.
	if (packet->is_bare_ack && !is_new && !new.fault)
		return NEXT;

	flow->member = new.member;
	flow->peer = tuple.peer;
	flow->port = new.port;
	flow->opener = new.opener;
	flow->fault = new.fault;
	return finish(skb, direction, flow, endpoint->mode, is_new);
}

static __always_inline int filter(struct __sk_buff *skb, enum direction direction)
{
	__u32 first = 0;
	__u64 *netns = bpf_map_lookup_elem(&own, &first);
	struct link link = { netns ? *netns : 0, skb->ifindex };
	struct endpoint *endpoint = bpf_map_lookup_elem(&endpoints, &link);
	struct frame frame;

	if (!endpoint || !LOAD(skb, 0, &frame))
		return DROP;
	struct flow flow = { .endpoint = endpoint->id, .opener = direction };
	bool checks_source = direction == OUT && endpoint->source_mode != OFF;
	if (frame.type == bpf_htons(ETH_P_ARP)) {
		__be32 sender = 0;
		if (!checks_source)
			return NEXT;
		bpf_skb_load_bytes(skb, ETH_HLEN + 14, &sender, sizeof(sender));
		flow.peer = mapped(sender);
		if (is_same_mac(&frame.from, &endpoint->mac) && owns(endpoint, &flow.peer))
			return NEXT;
		return refuse(skb, direction, &flow, endpoint->source_mode, SPOOFED);
	}

	bool v6 = frame.type == bpf_htons(ETH_P_IPV6);
	struct packet packet = {};
	if (!(v6 || frame.type == bpf_htons(ETH_P_IP)) || !read_packet(skb, ETH_HLEN, v6, false, &packet)) {
		__u8 mode = direction == OUT ? endpoint->source_mode : endpoint->rules[IN] ? endpoint->mode : OFF;
		return refuse(skb, direction, &flow, mode, MALFORMED);
	}
	if (checks_source && (is_spoofed(skb, endpoint, &packet, v6, &flow.peer) || !is_same_mac(&frame.from, &endpoint->mac)))
		return refuse(skb, direction, &flow, endpoint->source_mode, SPOOFED);
	if (is_link_control(endpoint, &packet, v6) || is_related(skb, endpoint, &packet, v6, direction))
		return NEXT;
	flow.protocol = packet.protocol;
	return track(skb, endpoint, &frame, &packet, v6, direction, &flow);
}

// Runs on packets that the outer end sends. Both programs must keep the prefix `guard_`: daemons of
// all releases find them by it (`slot_of` in Rust).
SEC("classifier") int guard_in(struct __sk_buff *skb)
{
	return filter(skb, IN);
}

SEC("classifier") int guard_out(struct __sk_buff *skb)
{
	return filter(skb, OUT);
}

char _license[] SEC("license") = "Apache-2.0";
