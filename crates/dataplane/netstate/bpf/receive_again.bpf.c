// Lets a link receive a packet for a second time, so that the packet passes the firewall's hooks with that link's name once more.
//
// A rule marks a copy of the packet and sends it to the loopback interface, where this program runs.
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/ipv6.h>
#include <linux/pkt_cls.h>

#include <bpf/bpf_helpers.h>

// `RECEIVE_AGAIN_MARK` and `NOTE_LINK_MARK` in Rust.
#define AGAIN 0x706f6167
#define NOTE 0x706f6e6c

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

// `slot_of` in Rust relies on the prefix `ip_`.
SEC("classifier") int ip_again(struct __sk_buff *skb)
{
	// The link's own MAC is not known here, but every link takes a multicast frame.
	const __u8 group[ETH_ALEN] = { 0x03, 0x42, 0, 0, 0, 6 };
	const __u32 first = 0;
	__u64 sender[2];

	if (skb->mark != AGAIN && skb->mark != NOTE)
		return TC_ACT_UNSPEC;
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
	if (bpf_skb_store_bytes(skb, 0, group, sizeof(group), 0))
		return TC_ACT_SHOT;
	return bpf_redirect(last->link, BPF_F_INGRESS);
}

char _license[] SEC("license") = "Apache-2.0";
