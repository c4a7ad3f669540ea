// The fast path of overlay networks (`fast_path.h` says how it works): the programs of a network. Each network has its own copy,
// with its own map `own`. The other maps belong to all of them.
#include "fast_path.h"

struct own {
	__u32 vni;
	__u32 crossing; // the network's end of the crossing
};
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct own);
} own SEC(".maps");

static __always_inline struct own *own_network(void)
{
	__u32 first = 0;

	return bpf_map_lookup_elem(&own, &first);
}

static __always_inline int to_container(struct __sk_buff *skb, __u32 port)
{
	skb->mark = 0;
	// Its MAC is not that of the link where the packet came from.
	if (skb->pkt_type != PACKET_HOST)
		bpf_skb_change_type(skb, PACKET_HOST);
	return port & FILTERED ? bpf_redirect(port & ~FILTERED, 0) : bpf_redirect_peer(port, 0);
}

// Returns the checksum of the IP header, where `check` is 0.
static __always_inline __u16 ip_checksum(const struct tunnel *tunnel)
{
	const __u16 *words = (const void *)&tunnel->ip;
	__u32 sum = 0;

#pragma unroll
	for (int i = 0; i < 10; i++)
		sum += words[i];
	sum = (sum & 0xffff) + (sum >> 16);
	return ~(sum + (sum >> 16));
}

// Returns the UDP source port that the VXLAN device gives to packets of the same flow (`udp_flow_src_port`), so that those on both
// ways meet the same queues and routers, and stay in order.
static __always_inline __be16 source_port(struct __sk_buff *skb)
{
	__u32 hash = bpf_get_hash_recalc(skb);

	hash ^= hash << 16;
	return bpf_htons(32768 + ((__u64)hash * (60999 - 32768) >> 32));
}

// On the links of containers.
SEC("classifier") int send(struct __sk_buff *skb)
{
	struct own *network = own_network();
	struct frame *head = AT(struct frame, skb, 0);
	__u8 tos;

	if (!head || !network)
		return NEXT;
	struct frame frame = *head;
	struct place *to = find(network->vni, &frame.to), *from = find(network->vni, &frame.from);
	// The MAC of another container. The bridge would learn it, and lead that container's packets here.
	if (from && from->port != skb->ifindex)
		return DROP;
	if (!to || (from && needs_bridge(from, to)))
		return NEXT;
	if (to->port)
		return to_container(skb, to->port | (to->flags & FILTERED));

	__u32 vni = network->vni;
	struct network *host = bpf_map_lookup_elem(&networks, &vni);
	struct route *route = bpf_map_lookup_elem(&routes, &to->host);
	__u64 now = bpf_ktime_get_ns();
	if (!host || !route || !is_valid(route->since, now))
		return NEXT;
	struct flow flow = { .host = to->host, .direction = SENT, .frame = frame, .vni = vni };
	if (!admit(skb, ETH_HLEN, &flow, now) || bpf_skb_load_bytes(skb, ETH_HLEN + 1, &tos, 1))
		return NEXT;
	__u32 longest = longest_packet(skb, ETH_HLEN);
	if (!longest || longest > route->longest)
		return NEXT;
	__u8 ecn = (frame.type == bpf_htons(ETH_P_IPV6) ? tos >> 4 : tos) & 3;

	__u32 len = skb->len + OVERHEAD - ETH_HLEN;
	struct tunnel tunnel = {
		.ip = route->ip,
		.udp = {
			.source = source_port(skb),
			.dest = bpf_htons(host->port),
			.len = bpf_htons(len - sizeof(struct iphdr)),
		},
		.flags = VXLAN_HAS_VNI,
		.vni = bpf_htonl(vni << 8),
		.frame = frame,
	};
	tunnel.ip.tos |= ecn == 3 ? 2 : ecn; // RFC 6040: a mark from before the tunnel stays inside
	tunnel.ip.tot_len = bpf_htons(len);
	tunnel.ip.id = bpf_get_prandom_u32();
	tunnel.ip.check = 0;
	tunnel.ip.check = ip_checksum(&tunnel);
	// Fails for packets that a container forwards from another tunnel.
	if (bpf_skb_adjust_room(skb, OVERHEAD, BPF_ADJ_ROOM_MAC,
				BPF_F_ADJ_ROOM_FIXED_GSO | BPF_F_ADJ_ROOM_ENCAP_L3_IPV4 | BPF_F_ADJ_ROOM_ENCAP_L4_UDP |
					BPF_F_ADJ_ROOM_ENCAP_L2(ETH_HLEN) | BPF_F_ADJ_ROOM_ENCAP_L2_ETH))
		return NEXT;
	if (bpf_skb_store_bytes(skb, 0, &route->frame, ETH_HLEN, 0) || bpf_skb_store_bytes(skb, ETH_HLEN, &tunnel, sizeof(tunnel), 0))
		return DROP;
	count(vni, SENT, skb->len - OVERHEAD);
	skb->mark = route->link;
	return bpf_redirect_peer(network->crossing, 0);
}

// On the outer end of the crossing. The kernel removes the Ethernet header for a link that has none.
SEC("classifier") int leave(struct __sk_buff *skb)
{
	__u32 link = skb->mark;

	skb->mark = FAST;
	return link ? bpf_redirect(link, 0) : DROP;
}

// On the network's end of the crossing.
SEC("classifier") int deliver(struct __sk_buff *skb)
{
	return skb->mark ? to_container(skb, skb->mark) : DROP;
}

// On the VXLAN device.
SEC("classifier") int note_sender(struct __sk_buff *skb)
{
	struct own *network = own_network();
	struct frame *frame = AT(struct frame, skb, 0);
	struct place *from = frame && network ? find(network->vni, &frame->from) : NULL;

	if (from && !from->port) {
		struct flow flow = { .host = from->host, .direction = RECEIVED, .frame = *frame, .vni = network->vni };
		enum content content = read_flow(skb, ETH_HLEN, &flow);
		if (content != UNREADABLE)
			allow(&flow, content, bpf_ktime_get_ns());
	}
	return NEXT;
}
