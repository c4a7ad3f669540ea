// The fast path of overlay networks (`fast_path.h` says how it works): the programs for all networks, on the link that has the
// host's VTEP address. `link_len` is the length of that link's own header.
#include "fast_path.h"

// Constants of kernels that are newer than Debian's headers.
#define ADJ_ROOM_DECAP_L3_IPV6 (1u << 8)
#define ADJ_ROOM_DECAP_L4_UDP (1u << 10)

static __always_inline bool is_of(const struct tunnel *tunnel, const struct network *network, __be32 host)
{
	return network && host == network->host && tunnel->udp.dest == bpf_htons(network->port);
}

// Whether this is VXLAN without IP options, and not a fragment.
static __always_inline bool is_tunnel(const struct tunnel *tunnel)
{
	return tunnel->ip.ihl == 5 && tunnel->ip.protocol == IPPROTO_UDP && tunnel->flags == VXLAN_HAS_VNI &&
	       !(tunnel->ip.frag_off & bpf_htons(0x3fff));
}

// Takes a VXLAN packet only if it is for a container on this host, and from the host where its sender is.
static __always_inline int take(struct __sk_buff *skb, __u32 link_len)
{
	if (skb->protocol != bpf_htons(ETH_P_IP) || skb->pkt_type != PACKET_HOST)
		return NEXT;
	struct tunnel *tunnel = AT(struct tunnel, skb, link_len);
	if (!tunnel) {
		if (bpf_skb_pull_data(skb, link_len + OVERHEAD))
			return NEXT;
		tunnel = AT(struct tunnel, skb, link_len);
		if (!tunnel)
			return NEXT;
	}
	if (!is_tunnel(tunnel))
		return NEXT;
	__u32 vni = bpf_ntohl(tunnel->vni) >> 8;
	struct network *network = bpf_map_lookup_elem(&networks, &vni);
	if (!is_of(tunnel, network, tunnel->ip.daddr))
		return NEXT;
	struct frame frame = tunnel->frame;
	struct place *to = find(vni, &frame.to), *from = find(vni, &frame.from);
	if (from && (from->port || from->host != tunnel->ip.saddr)) {
		skb->mark = SPOOFED_MAC;
		return NEXT;
	}
	// The kernel has to copy a congestion mark.
	if (!from || !to || !to->port || needs_bridge(to, from) || (tunnel->ip.tos & 3) == 3)
		return NEXT;
	struct flow flow = { .host = from->host, .direction = RECEIVED, .frame = frame, .vni = vni };
	if (!admit(skb, link_len + OVERHEAD, &flow, bpf_ktime_get_ns()))
		return NEXT;

	__u64 flags = BPF_F_ADJ_ROOM_FIXED_GSO;
	if (frame.type == bpf_htons(ETH_P_IPV6))
		flags |= ADJ_ROOM_DECAP_L3_IPV6;
	__u32 port = to->port | (to->flags & FILTERED), crossing = network->crossing;
	// Kernels that do not know the second flag leave long packets marked as tunnelled. That matters to who has to cut them:
	// a network card behind a router might do it wrongly, and a UDP socket drops them.
	bool will_be_cut = to->flags & ROUTER || (skb->gso_size && flow.protocol != IPPROTO_TCP);
	if (bpf_skb_adjust_room(skb, -(int)OVERHEAD, BPF_ADJ_ROOM_MAC, flags | ADJ_ROOM_DECAP_L4_UDP) &&
	    (will_be_cut || bpf_skb_adjust_room(skb, -(int)OVERHEAD, BPF_ADJ_ROOM_MAC, flags)))
		return NEXT;
	if ((!link_len && bpf_skb_change_head(skb, ETH_HLEN, 0)) || bpf_skb_store_bytes(skb, 0, &frame, sizeof(frame), 0))
		return DROP;
	count(vni, RECEIVED, skb->len);
	skb->mark = port;
	return bpf_redirect_peer(crossing, 0);
}

// Sees packets that leave. Learns from the kernel's VXLAN packets, unless a rule has marked them for other rules.
static __always_inline int learn(struct __sk_buff *skb, __u32 link_len)
{
	__u32 mark = skb->mark;

	if (mark == FAST)
		skb->mark = 0;
	if (mark || skb->protocol != bpf_htons(ETH_P_IP))
		return NEXT;
	struct tunnel *tunnel = AT(struct tunnel, skb, link_len);
	if (!tunnel || !is_tunnel(tunnel))
		return NEXT;
	__u32 vni = bpf_ntohl(tunnel->vni) >> 8;
	struct network *network = bpf_map_lookup_elem(&networks, &vni);
	if (!is_of(tunnel, network, tunnel->ip.saddr))
		return NEXT;

	__be32 to = tunnel->ip.daddr;
	__u64 now = bpf_ktime_get_ns();
	struct flow flow = { .host = to, .direction = SENT, .frame = tunnel->frame, .vni = vni };
	enum content content = read_flow(skb, link_len + OVERHEAD, &flow);
	if (content == UNREADABLE)
		return NEXT;
	allow(&flow, content, now);

	struct route new = {
		.since = now,
		.link = skb->ifindex,
		.longest = longest_packet(skb, link_len + OVERHEAD),
		.ip = tunnel->ip,
	};
	if (link_len && bpf_skb_load_bytes(skb, 0, &new.frame, ETH_HLEN))
		return NEXT;
	new.ip.tos &= ~3;
	struct route *old = bpf_map_lookup_elem(&routes, &to);
	if (old && is_valid(old->since, now)) {
		if (old->longest >= new.longest)
			return NEXT;
		new.since = old->since;
	}
	bpf_map_update_elem(&routes, &to, &new, BPF_ANY);
	return NEXT;
}

SEC("classifier") int receive(struct __sk_buff *skb)
{
	return take(skb, ETH_HLEN);
}

SEC("classifier") int note_route(struct __sk_buff *skb)
{
	return learn(skb, ETH_HLEN);
}

// The same for a TUN device, which has no Ethernet headers. `slot_of` in Rust relies on the prefix `ip_`.
SEC("classifier") int ip_receive(struct __sk_buff *skb)
{
	return take(skb, 0);
}

SEC("classifier") int ip_note_route(struct __sk_buff *skb)
{
	return learn(skb, 0);
}
