// Lets a link receive a packet for a second time, so that the packet passes the firewall's hooks with that link's name once more.
//
// A rule marks a copy of the packet and sends it to the loopback interface, where this program runs.
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/pkt_cls.h>

#include <bpf/bpf_helpers.h>

// `RECEIVE_AGAIN_MARK` in Rust.
#define AGAIN 0x706f6167

// `slot_of` in Rust relies on the prefix `ip_`.
SEC("classifier") int ip_again(struct __sk_buff *skb)
{
	// The link's own MAC is not known here, but every link takes a multicast frame.
	const __u8 group[ETH_ALEN] = { 0x03, 0x42, 0, 0, 0, 6 };

	if (skb->mark != AGAIN)
		return TC_ACT_UNSPEC;
	if (bpf_skb_store_bytes(skb, 0, group, sizeof(group), 0))
		return TC_ACT_SHOT;
	return bpf_redirect(skb->ingress_ifindex, BPF_F_INGRESS);
}

char _license[] SEC("license") = "Apache-2.0";
