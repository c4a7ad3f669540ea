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
// So the number of rules does not matter. The verdict is kept with the connection
// (`policy_connections.h`), and is checked again ten times a second.
//
// # Proof of identity
//
// `members` may be out of date, because the daemon is stopped or cut off, while the address has a new owner. So a member has its
// group's rights only if the packet proves that it is the sender. On a bridge, the proof is its MAC. On an overlay, where MACs
// follow from addresses, the sender's filter writes a stamp into a field of the IP header that has
// no meaning to the receiver.
#include "packet.h"
#include "policy_maps.h"
#include "policy_connections.h"

#include <linux/pkt_cls.h>

#define NEXT TC_ACT_UNSPEC
#define DROP TC_ACT_SHOT

#define RECHECK (SECOND / 10)
// How long a first fragment's verdict applies to later fragments, and how long a proof of identity
// covers packets that have none. GSO changes the stamp of all segments but the first.
#define FOLLOW (2 * SECOND)
// In place of the time: for an open connection, a name's record may have expired.
#define ANY_TIME 0
// The TOS or traffic class of the probes of `network explain`.
#define PROBE_TOS 0x1c

// The things that a packet adds to its flow.
enum event { BYTES = 1, OPENED = 2, ANSWERED = 4, REFUSED = 8 };

// The owner of the other side's address, as far as one packet shows it.
struct peer {
	__u64 id, group; // 0 for a stranger
	bool is_proved;	 // always for a packet to a member
};

// The variables for one packet. On the stack, the verifier of Linux 6.1 would follow each combination
// of their values, and give up.
struct scratch {
	struct packet packet;
	struct flow flow;
	struct tuple tuple;
	struct peer peer;
	struct packet quoted;
};
MAP(scratch, PERCPU_ARRAY, 0, 1, __u32, struct scratch);

// Counts a packet, and returns what becomes of it. Faulty packets are always counted.
static __always_inline int finish(struct __sk_buff *skb, enum direction direction, struct flow *flow, __u8 mode, __u32 events)
{
	__u32 first = 0;

	if (!events && !flow->fault)
		return NEXT;
	flow->is_dropped = flow->fault && mode == ENFORCE;
	struct totals *totals = bpf_map_lookup_elem(&seen, flow);
	if (!totals) {
		struct totals none = {};
		bpf_map_update_elem(&seen, flow, &none, BPF_NOEXIST);
		totals = bpf_map_lookup_elem(&seen, flow);
	}
	if (totals) {
		if (events & BYTES)
			__sync_fetch_and_add(&totals->bytes[direction], skb->len - ETH_HLEN);
		if (events & OPENED)
			__sync_fetch_and_add(&totals->connections, 1);
		if (events & ANSWERED)
			__sync_fetch_and_add(&totals->answered, 1);
		if (events & REFUSED)
			__sync_fetch_and_add(&totals->refused, 1);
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
	return mode == OFF ? NEXT : finish(skb, direction, flow, mode, BYTES | OPENED);
}

static __always_inline bool passes(const struct endpoint *endpoint, __u8 fault)
{
	return !fault || endpoint->mode != ENFORCE;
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

static __always_inline bool is_granted(__u64 rules, __u64 who, __u16 protocol, __be16 port)
{
	struct grant grant = { 64 + 64 + 32, rules, who, bpf_htons(protocol), port };

	return bpf_map_lookup_elem(&grants, &grant);
}

#include "policy_names.h"

// `group` is 0 for a peer that has none, or has not proved it.
static __always_inline bool allows(__u64 rules, __u64 group, const struct address *peer, __u16 protocol, __be16 port)
{
	if (!rules || (group && is_granted(rules, group, protocol, port)))
		return true;
	__u64 *subnet = subnet_of(rules, peer);
	return subnet && is_granted(rules, *subnet, protocol, port);
}

// Applies the rules to a flow. `name` keeps the DNS name that has allowed its connection, which so
// outlives the name's record, but not the name's rule.
static __always_inline __u8 judge(const struct endpoint *endpoint, const struct flow *flow, __u64 group, __u64 *name, __u64 now)
{
	__u64 rules = flow->opener == IN ? endpoint->rules[IN] : endpoint->rules[OUT];

	if (allows(rules, group, &flow->peer, flow->protocol, flow->port))
		return NONE;
	if (flow->opener == IN)
		return NO_RULE;
	if (*name && is_granted(rules, *name, flow->protocol, flow->port))
		return NONE;
	__u64 granted = granted_name(endpoint, &flow->peer, flow->protocol, flow->port, now);
	if (!granted)
		return NO_RULE;
	*name = granted;
	return NONE;
}

// Fragments need different ids, so they have only half a stamp.
static __always_inline __be16 stamp_mask(const struct packet *packet, bool v6)
{
	return packet->fragment && !v6 ? bpf_htons(0xff00) : 0xffff;
}

// Of a TCP connection, only the SYN has a stamp.
static __always_inline bool proves(const struct member *member, const struct frame *frame, const struct packet *packet, bool v6)
{
	struct mac any = {};

	if (member->stamp && can_open(packet) && (member->stamp ^ packet->stamp) & stamp_mask(packet, v6))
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

static __always_inline void set_verdict(struct flow *flow, const struct verdict *verdict)
{
	flow->member = verdict->member;
	flow->port = verdict->port;
	flow->opener = verdict->opener;
	flow->fault = verdict->fault;
	flow->is_probe = verdict->is_probe;
}

static __always_inline struct verdict verdict_of(const struct flow *flow)
{
	return (struct verdict){ flow->member, flow->port, flow->opener, flow->fault, flow->is_probe, {} };
}

// Whether this is an ICMP error about a packet of an allowed connection. Counts the connection as
// refused if the error is its first answer.
static __always_inline bool is_related(struct __sk_buff *skb, const struct endpoint *endpoint, bool v6,
				       enum direction direction, struct scratch *variables)
{
	const struct packet *packet = &variables->packet;
	struct flow *flow = &variables->flow;
	struct tuple *tuple = &variables->tuple;
	struct packet *quoted = &variables->quoted;
	bool is_tracked;

	if (!is_icmp_error(packet, v6))
		return false;
	*quoted = (struct packet){};
	if (!read_packet(skb, packet->payload + 8, v6, true, quoted))
		return false;
	*tuple = tuple_of(endpoint, quoted, !direction);
	struct connection *connection = find_connection(tuple, bpf_ktime_get_ns(), &is_tracked);
	if (!connection || !passes(endpoint, connection->verdict.fault) || (direction == OUT && !is_same(&packet->to, &tuple->peer)))
		return false;
	if (packet->is_unreachable && awaits_answer(connection, direction) && !connection->has_reset[direction]) {
		connection->has_reset[direction] = true;
		set_verdict(flow, &connection->verdict);
		flow->peer = tuple->peer;
		flow->protocol = tuple->protocol;
		finish(skb, direction, flow, endpoint->mode, REFUSED);
	}
	return true;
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

static __always_inline struct peer peer_of(const struct endpoint *endpoint, const struct frame *frame, const struct packet *packet, bool v6,
					   enum direction direction)
{
	struct member *member = member_at(endpoint, direction == IN ? &packet->from : &packet->to);

	if (!member)
		return (struct peer){};
	return (struct peer){ member->id, member->group, direction == OUT || proves(member, frame, packet, v6) };
}

// Handles the first packet of a connection. `former` is one with the same ports. Returns events.
static __always_inline __u32 open(const struct endpoint *endpoint, const struct peer *peer, const struct tuple *tuple,
				  const struct connection *former, bool is_tracked, __u64 now, struct flow *flow)
{
	struct connection new = { .checked = { now, now }, .proved = peer->is_proved ? now : 0, .expires = now + IDLE };
	__u32 events = BYTES | OPENED;

	flow->fault = judge(endpoint, flow, peer->is_proved ? peer->group : 0, &new.name, now);
	// Of ICMP, only an echo request has a reply.
	bool has_reply = tuple->protocol != IPPROTO_ICMP || (flow->opener == IN ? tuple->peer_port : tuple->own_port);
	if (!passes(endpoint, flow->fault) || !has_reply)
		return events;
	new.verdict = verdict_of(flow);
	// A late or forged SYN must neither turn an open connection round nor make it expire.
	if (former && former->expires == NEVER) {
		if (former->verdict.opener != flow->opener)
			return events;
		new.expires = NEVER;
	}
	if (is_tracked) {
		bpf_map_update_elem(&tracked, tuple, &new, BPF_ANY);
		return events;
	}
	enum room room = room_of(endpoint->id);
	if (room == FOR_NONE && tuple->protocol == IPPROTO_TCP && endpoint->mode == ENFORCE)
		flow->fault = TABLE_FULL;
	else if (room != FOR_ALL || !add_tracked(tuple, &new))
		bpf_map_update_elem(&brief, tuple, &new, BPF_ANY);
	return events;
}

// Applies changed rules and members to a connection, and to `flow`, which has its verdict.
static __always_inline void recheck(const struct endpoint *endpoint, const struct peer *peer, enum direction direction, __u64 now,
				    struct connection *connection, struct flow *flow)
{
	bool has_left = flow->member && flow->member != peer->id;
	bool needs_proof = peer->id && flow->opener == IN && flow->protocol != IPPROTO_TCP;

	// Late packets to a container that has ended keep their verdict, so that they are not
	// reported as a new flow.
	if (has_left && !peer->id && direction == OUT)
		return;
	if (direction == IN && peer->is_proved)
		connection->proved = now;
	__u64 last_in = direction == IN ? now : connection->checked[IN];
	__u64 group = peer->group;
	if (needs_proof && last_in >= connection->proved + FOLLOW)
		group = 0;
	// The new owner of the client's address has not opened this connection.
	if (has_left && flow->opener == IN)
		group = 0;
	flow->member = peer->id;
	flow->fault = judge(endpoint, flow, group, &connection->name, ANY_TIME);
	// The connection keeps its member, whose host may only have been cut off.
	if (has_left)
		return;
	connection->verdict.member = flow->member;
	connection->verdict.fault = flow->fault;
	// Without a proof, the next packet is looked at, too.
	if (peer->is_proved || !needs_proof)
		connection->checked[direction] = now;
	if (flow->protocol != IPPROTO_TCP && passes(endpoint, flow->fault))
		connection->expires = now + IDLE;
}

// Updates the state of a connection by one of its packets. Returns events.
static __always_inline __u32 follow(const struct endpoint *endpoint, const struct packet *packet, enum direction direction,
				    const struct tuple *tuple, bool is_tracked, __u64 now, struct connection *connection, struct flow *flow)
{
	bool is_tcp = tuple->protocol == IPPROTO_TCP;
	// Empty ACKs are not counted: they are up to half of all packets, and both directions'
	// counters share a cache line.
	__u32 events = packet->is_bare_ack ? 0 : BYTES;

	if (connection->is_uncounted) {
		connection->is_uncounted = false;
		events |= connection->is_answered ? OPENED | ANSWERED : OPENED;
	}
	if (!passes(endpoint, flow->fault))
		return events;
	if (awaits_answer(connection, direction)) {
		if (!is_tcp || !(packet->kind & TCP_RST)) {
			connection->is_answered = true;
			events |= ANSWERED;
		} else if (!connection->has_reset[direction]) {
			events |= REFUSED;
		}
	}
	if (is_tcp && !follow_tcp(tuple, connection, is_tracked, packet, direction, now) && endpoint->mode == ENFORCE)
		flow->fault = TABLE_FULL;
	return events;
}

// Handles a TCP segment of no known connection. It opens none. If its sender could connect to that
// port, the segment and an RST in reply pass: so the clients of a restarted server learn of that.
static __always_inline bool passes_as_stray(const struct endpoint *endpoint, const struct peer *peer, const struct packet *packet,
					    enum direction direction, struct tuple *tuple, __u64 now, const struct flow *flow)
{
	tuple->note = STRAY;
	tuple->direction = !direction;
	if (packet->kind & TCP_RST && find_note(tuple, now))
		return true;
	if (!allows(endpoint->rules[direction], peer->is_proved ? peer->group : 0, &flow->peer, IPPROTO_TCP, flow->port))
		return false;
	tuple->direction = direction;
	add_note(tuple, verdict_of(flow), now + FOLLOW);
	return true;
}

// Handles a fragment that has overtaken the first one, which alone has the ports. It is of no use
// without that one, and passes if the peer has a connection or could open one to any port.
static __always_inline bool passes_as_early(const struct endpoint *endpoint, const struct peer *peer, enum direction direction,
					    struct tuple *tuple, __u64 now, const struct flow *flow)
{
	to_contact(tuple, flow->protocol);
	struct verdict *contact = find_note(tuple, now);
	if (contact && contact->member == peer->id)
		return true;
	return allows(endpoint->rules[direction], peer->is_proved ? peer->group : 0, &flow->peer, SOME_PORT | flow->protocol, 0);
}

static __always_inline bool is_blocked_reply(const struct endpoint *endpoint, const struct connection *connection, enum direction direction)
{
	return !connection->is_uncounted && connection->verdict.opener != direction && !passes(endpoint, connection->verdict.fault);
}

// Whether a rule allows the flow's port, and none allows all ports: that would match any reply.
static __always_inline bool names_port(__u64 rules, const struct peer *peer, const struct flow *flow)
{
	__u64 group = peer->is_proved ? peer->group : 0;

	if (!rules || !allows(rules, group, &flow->peer, flow->protocol, flow->port))
		return false;
	return flow->protocol == IPPROTO_ICMP || !allows(rules, group, &flow->peer, flow->protocol, 0);
}

// Sets the verdict in `flow` for a packet with ports. Returns events.
static __always_inline __u32 track(const struct endpoint *endpoint, const struct frame *frame, bool v6,
				   enum direction direction, struct scratch *variables)
{
	const struct packet *packet = &variables->packet;
	struct flow *flow = &variables->flow;
	struct tuple *tuple = &variables->tuple;
	struct peer *peer = &variables->peer;
	__u64 now = bpf_ktime_get_ns();
	__u32 events = 0;
	bool is_tracked;

	*tuple = tuple_of(endpoint, packet, direction);
	struct connection *connection = find_connection(tuple, now, &is_tracked);
	bool is_known = connection && !packet->is_syn;
	if (is_known && now <= connection->checked[direction] + RECHECK && !packet->fragment) {
		set_verdict(flow, &connection->verdict);
		return follow(endpoint, packet, direction, tuple, is_tracked, now, connection, flow);
	}
	*peer = peer_of(endpoint, frame, packet, v6, direction);
	// The new owner of an address begins a new connection.
	if (is_known && can_open(packet) && peer->id && connection->verdict.member && connection->verdict.member != peer->id)
		is_known = false;
	flow->member = peer->id;
	flow->port = packet->protocol == IPPROTO_ICMP ? 0 : packet->to_port;
	// A flow of datagrams that is forbidden now gives way to one that a rule allows in the other direction.
	if (is_known && can_open(packet) && is_blocked_reply(endpoint, connection, direction))
		is_known = !names_port(endpoint->rules[direction], peer, flow);
	if (is_known) {
		set_verdict(flow, &connection->verdict);
		recheck(endpoint, peer, direction, now, connection, flow);
		events = follow(endpoint, packet, direction, tuple, is_tracked, now, connection, flow);
	} else if (can_open(packet)) {
		flow->is_probe = packet->tos == PROBE_TOS;
		events = open(endpoint, peer, tuple, connection, is_tracked, now, flow);
	} else if (passes_as_stray(endpoint, peer, packet, direction, tuple, now, flow)) {
		return 0;
	} else {
		flow->fault = NO_CONNECTION;
		events = BYTES | OPENED;
	}
	if (passes(endpoint, flow->fault) && (packet->fragment || flow->protocol != IPPROTO_TCP)) {
		to_contact(tuple, flow->protocol);
		add_note(tuple, verdict_of(flow), now + IDLE);
	}
	if (packet->fragment) {
		to_fragments(tuple, packet, v6, direction);
		add_note(tuple, verdict_of(flow), now + FOLLOW);
	}
	return events;
}

// Sets the verdict in `flow` for a fragment that is not the first. Returns events.
static __always_inline __u32 track_fragment(const struct endpoint *endpoint, const struct frame *frame, bool v6,
					    enum direction direction, struct scratch *variables)
{
	const struct packet *packet = &variables->packet;
	struct flow *flow = &variables->flow;
	struct tuple *tuple = &variables->tuple;
	struct peer *peer = &variables->peer;
	__u64 now = bpf_ktime_get_ns();

	*tuple = (struct tuple){ .endpoint = endpoint->id, .peer = flow->peer };
	to_fragments(tuple, packet, v6, direction);
	struct verdict *first = find_note(tuple, now);
	if (first) {
		set_verdict(flow, first);
		return BYTES;
	}
	*peer = peer_of(endpoint, frame, packet, v6, direction);
	flow->member = peer->id;
	if (passes_as_early(endpoint, peer, direction, tuple, now, flow))
		return 0;
	flow->fault = NO_CONNECTION;
	return BYTES | OPENED;
}

static __always_inline int filter(struct __sk_buff *skb, enum direction direction)
{
	__u32 first = 0;
	__u64 *netns = bpf_map_lookup_elem(&own, &first);
	struct link link = { netns ? *netns : 0, skb->ifindex };
	struct endpoint *endpoint = bpf_map_lookup_elem(&endpoints, &link);
	struct scratch *variables = bpf_map_lookup_elem(&scratch, &first);
	struct frame frame;

	if (!endpoint || !variables || !LOAD(skb, 0, &frame))
		return DROP;
	struct flow *flow = &variables->flow;
	*flow = (struct flow){ .endpoint = endpoint->id, .opener = direction };
	bool checks_source = direction == OUT && endpoint->source_mode != OFF;
	if (frame.type == bpf_htons(ETH_P_ARP)) {
		__be32 sender = 0;
		if (!checks_source)
			return NEXT;
		bpf_skb_load_bytes(skb, ETH_HLEN + 14, &sender, sizeof(sender));
		flow->peer = mapped(sender);
		if (is_same_mac(&frame.from, &endpoint->mac) && owns(endpoint, &flow->peer))
			return NEXT;
		return refuse(skb, direction, flow, endpoint->source_mode, SPOOFED);
	}

	bool v6 = frame.type == bpf_htons(ETH_P_IPV6);
	struct packet *packet = &variables->packet;
	*packet = (struct packet){};
	if (!(v6 || frame.type == bpf_htons(ETH_P_IP)) || !read_packet(skb, ETH_HLEN, v6, false, packet)) {
		__u8 mode = direction == OUT ? endpoint->source_mode : endpoint->rules[IN] ? endpoint->mode : OFF;
		return refuse(skb, direction, flow, mode, MALFORMED);
	}
	if (checks_source && (is_spoofed(skb, endpoint, packet, v6, &flow->peer) || !is_same_mac(&frame.from, &endpoint->mac)))
		return refuse(skb, direction, flow, endpoint->source_mode, SPOOFED);
	if (is_link_control(endpoint, packet, v6) || is_related(skb, endpoint, v6, direction, variables))
		return NEXT;
	flow->protocol = packet->protocol;
	flow->peer = direction == IN ? packet->from : packet->to;
	__u32 events = packet->fragment == LATER_FRAGMENT ? track_fragment(endpoint, &frame, v6, direction, variables) :
							   track(endpoint, &frame, v6, direction, variables);
	bool is_multicast = bpf_ntohs(frame.to.words[0]) & 0x100;
	bool takes_stamp = packet->protocol != IPPROTO_TCP || (packet->is_syn && !packet->fragment);
	if (direction == OUT && endpoint->stamp && (flow->member || is_multicast) && takes_stamp)
		stamp(skb, packet, v6, endpoint->stamp);
	return finish(skb, direction, flow, endpoint->mode, events);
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
