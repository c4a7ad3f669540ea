// Lets a link receive a packet for a second time, so that the packet passes the firewall's hooks with that link's name once more.
//
// A rule marks a copy of the packet and sends it to the loopback interface, where this program runs. A probe takes the same way.
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/pkt_cls.h>

#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

// `RECEIVE_AGAIN_MARK`, `NOTE_LINK_MARK` and `PROBE_MARK` in Rust.
#define AGAIN 0x706f6167
#define NOTE 0x706f6e6c
#define PROBE 0x706f7370

#define DONT_FRAGMENT bpf_htons(0x4000)

struct origin {
	__u64 sender[2];
	__u32 link;
};

// The kernel splits the copy of a reassembled packet again, and the new fragments do not know the link. The packet's last fragment has
// passed this CPU just before.
struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct origin);
} origin SEC(".maps");

static __always_inline int deliver(struct __sk_buff *skb, __u32 link)
{
	// The link's own MAC is not known here, but every link takes a multicast frame.
	const __u8 group[ETH_ALEN] = { 0x03, 0x42, 0, 0, 0, 6 };

	if (bpf_skb_store_bytes(skb, 0, group, sizeof(group), 0))
		return TC_ACT_SHOT;
	return bpf_redirect(link, BPF_F_INGRESS);
}

// The kernel has forbidden fragmenting the copy. A full datagram would then not fit into an overlay network.
static __always_inline void allow_fragments(struct __sk_buff *skb)
{
	struct iphdr ip;

	if (bpf_skb_load_bytes(skb, ETH_HLEN, &ip, sizeof(ip)) || ip.protocol != IPPROTO_UDP)
		return;
	__u16 flags = ip.frag_off & ~DONT_FRAGMENT;
	bpf_l3_csum_replace(skb, ETH_HLEN + offsetof(struct iphdr, check), ip.frag_off, flags, sizeof(flags));
	bpf_skb_store_bytes(skb, ETH_HLEN + offsetof(struct iphdr, frag_off), &flags, sizeof(flags), 0);
}

// `slot_of` in Rust relies on the prefix `ip_`.
SEC("classifier") int ip_again(struct __sk_buff *skb)
{
	const __u32 first = 0;
	__u64 sender[2];

	if (skb->mark == PROBE) {
		__u32 link = skb->priority;

		skb->priority = 0;
		skb->mark = AGAIN;
		return deliver(skb, link);
	}
	if (skb->mark != AGAIN && skb->mark != NOTE)
		return TC_ACT_UNSPEC;
	// The fragments of an IPv4 copy keep its incoming link, so they need no note.
	if (skb->protocol == bpf_htons(ETH_P_IP)) {
		allow_fragments(skb);
		return deliver(skb, skb->ingress_ifindex);
	}
	struct origin *last = bpf_map_lookup_elem(&origin, &first);
	if (!last || bpf_skb_load_bytes(skb, ETH_HLEN + offsetof(struct ipv6hdr, saddr), sender, sizeof(sender)))
		return TC_ACT_SHOT;
	if (skb->ingress_ifindex) {
		last->sender[0] = sender[0];
		last->sender[1] = sender[1];
		last->link = skb->ingress_ifindex;
	}
	// As a stolen packet, it does not count as one that the link has dropped.
	if (skb->mark == NOTE)
		return TC_ACT_STOLEN;
	if (last->sender[0] != sender[0] || last->sender[1] != sender[1])
		return TC_ACT_SHOT;
	return deliver(skb, last->link);
}

char _license[] SEC("license") = "Apache-2.0";
