// Lets long TCP packets inside VXLAN packets pass a TUN device in one piece. Linux does that by itself since 6.17. Older kernels cut
// them into segments first, and the process behind the device needs a system call for each.
//
//   VXLAN device ─► tun_send▶ ─┬─ TCP in VXLAN, marked ─► the device's receiving side ─► packet socket ─► process
//                              └─ anything else ────────► the device's queue ───────────────────────────► process
//   VXLAN device ◄─ ◀tun_receive ◄─────────────────────── the device's queue ◄─────────────────────────── process
//
// No packet leaves by another device: without the process, all are dropped.
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/pkt_cls.h>
#include <linux/udp.h>

#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

// `TUN_OFFLOAD_MARK` in Rust.
#define FOR_SOCKET 0x706f6e75

struct vxlan_packet {
	struct iphdr ip;
	struct udphdr udp;
	__be32 flags, vni;
	struct ethhdr frame;
	__u8 inner_ip[10];
};

// Whether this is TCP in VXLAN in IPv4.
static __always_inline int is_tcp_in_vxlan(struct __sk_buff *skb)
{
	struct vxlan_packet packet;

	if (skb->protocol != bpf_htons(ETH_P_IP) || bpf_skb_load_bytes(skb, 0, &packet, sizeof(packet)))
		return 0;
	if (packet.ip.ihl != 5 || packet.ip.protocol != IPPROTO_UDP || packet.flags != bpf_htonl(0x08000000))
		return 0;
	if (packet.frame.h_proto == bpf_htons(ETH_P_IPV6))
		return packet.inner_ip[6] == IPPROTO_TCP;
	return packet.frame.h_proto == bpf_htons(ETH_P_IP) && packet.inner_ip[9] == IPPROTO_TCP;
}

// Short packets take the same way as long ones, so that those of a connection stay in order.
SEC("classifier") int tun_send(struct __sk_buff *skb)
{
	if (!is_tcp_in_vxlan(skb))
		return TC_ACT_UNSPEC;
	skb->mark = FOR_SOCKET;
	return bpf_redirect(skb->ifindex, BPF_F_INGRESS);
}

SEC("classifier") int tun_receive(struct __sk_buff *skb)
{
	// The packet socket has its copy by now.
	if (skb->mark == FOR_SOCKET)
		return TC_ACT_STOLEN;
	// The VXLAN device only takes long packets that are flagged as tunnelled, which the process cannot do. Adding tunnel headers of
	// no length sets that flag.
	if (skb->gso_size && is_tcp_in_vxlan(skb))
		bpf_skb_adjust_room(skb, 0, BPF_ADJ_ROOM_MAC,
				    BPF_F_ADJ_ROOM_FIXED_GSO | BPF_F_ADJ_ROOM_ENCAP_L3_IPV4 | BPF_F_ADJ_ROOM_ENCAP_L4_UDP);
	return TC_ACT_UNSPEC;
}

char _license[] SEC("license") = "Apache-2.0";
