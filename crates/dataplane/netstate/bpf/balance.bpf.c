// Load balancing in sockets. Replaces a service's address by that of a backend when a socket connects or sends a datagram,
// and the backend's by the service's in what the socket is told.
//
//   hook on the containers' cgroup     program          what it does
//   connect, sendmsg                   forward_*        network of the address, service, backend: the new destination
//   recvmsg, getpeername               back_*           the service that this socket uses the backend for
//   the socket is closed               release          its connection no longer counts for the backend, and its flows are forgotten
//
// The daemon fills `subnets`, `services`, `backends` and `members`; the programs fill the other maps. A lookup that finds nothing ends a
// program without any effect. Programs and maps stay on the cgroup while the daemon restarts, also into another version: a map
// whose layout changes starts empty.
#include <linux/bpf.h>
#include <linux/in.h>
#include <stdbool.h>

#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

// Keys must not have padding.
#define COMPACT __attribute__((packed, aligned(4)))

// Flags beside the number of backends in `services`. The daemon has the same.
#define STICKY (1u << 31)
#define LEAST_CONNECTIONS (1u << 30)
// The number of backends that are compared for the policy "least connections".
#define COMPARED_BACKENDS 16
// The number of services for which an unconnected UDP socket keeps its backend.
#define SESSIONS 8
// The golden ratio, for multiplicative hashing of sockets and namespaces.
#define HASH_MULTIPLIER 0x61c88647

// An IPv6 address, or an IPv4 address mapped into IPv6.
struct address {
	__be32 words[4];
};

struct subnet {
	__u32 prefix_len; // of namespace and address together
	__u64 netns;
	struct address address;
} COMPACT;

struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 1 << 16);
	__type(key, struct subnet);
	__type(value, __u32); // network
} subnets SEC(".maps");

struct service {
	__u32 network;
	struct address address;
	__u32 index; // of a backend; 0 in `services`
} COMPACT;

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 1 << 14);
	__type(key, struct service);
	__type(value, __u32); // number of backends, and flags
} services SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 1 << 17);
	__type(key, struct service);
	__type(value, struct address);
} backends SEC(".maps");

struct peer {
	__u64 socket;
	struct address backend;
} COMPACT;

// The service that an unconnected UDP socket has sent datagrams to, by the backend that got them. Entries of closed sockets are never
// deleted: the kernel evicts the least recently used ones.
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 1 << 14);
	__type(key, struct peer);
	__type(value, struct address);
} peers SEC(".maps");

struct connection {
	struct address backend, service;
} COMPACT;

// The sockets that are connected to a service.
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 1 << 18);
	__type(key, __u64); // socket
	__type(value, struct connection);
} connected SEC(".maps");

struct backend {
	__u32 network;
	struct address address;
} COMPACT;

// The backend that a socket's connection counts for. Only for services with the policy "least connections", like `load`.
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 1 << 17);
	__type(key, __u64); // socket
	__type(value, struct backend);
} open SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 1 << 16);
	__type(key, struct backend);
	__type(value, __u32); // number of open connections
} load SEC(".maps");

struct flow {
	__u64 cgroup; // of the process that connected it first
	__u32 network;
	struct address address; // what it asked for
	struct address backend; // what it got: the same unless that is a service
} COMPACT;

// UDP sockets that are connected to an address of a network. The daemon connects them again when their backend is gone.
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 1 << 16);
	__type(key, __u64); // socket
	__type(value, struct flow);
} flows SEC(".maps");

// The service of each backend.
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 1 << 17);
	__type(key, struct backend);
	__type(value, struct address);
} members SEC(".maps");

struct sessions {
	struct backend backends[SESSIONS];
};

// The backends to which an unconnected UDP socket has sent datagrams.
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 1 << 16);
	__type(key, __u64); // socket
	__type(value, struct sessions);
} sessions SEC(".maps");

struct caller {
	__u64 netns;
	struct backend backend;
} COMPACT;

// The namespaces that have opened a TCP connection to a backend. When that is gone, the daemon resets their connections to it,
// and deletes the entries.
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 1 << 18);
	__type(key, struct caller);
	__type(value, __u8); // unused
} callers SEC(".maps");

// How often `connected`, `flows`, `sessions` or `callers` had no room.
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, __u64);
} full SEC(".maps");

static __always_inline void count_overflow(void)
{
	__u32 first = 0;
	__u64 *count = bpf_map_lookup_elem(&full, &first);

	if (count)
		__sync_fetch_and_add(count, 1);
}

static __always_inline void insert(void *map, const void *key, const void *value)
{
	if (bpf_map_update_elem(map, key, value, BPF_ANY))
		count_overflow();
}

static __always_inline bool is_same(const struct address *a, const struct address *b)
{
	return a->words[3] == b->words[3] && a->words[2] == b->words[2] && a->words[1] == b->words[1] && a->words[0] == b->words[0];
}

// Replaces `chosen` by the socket's former backend if that still serves the service. Otherwise the socket keeps `chosen`.
static __always_inline void keep_session(__u64 socket, const struct address *service, struct backend *chosen)
{
	struct sessions *known = bpf_map_lookup_elem(&sessions, &socket);
	struct backend *unused = NULL;

	if (!known) {
		struct sessions first = { { *chosen } };
		insert(&sessions, &socket, &first);
		return;
	}
#pragma unroll
	for (int i = 0; i < SESSIONS; i++) {
		struct backend *former = &known->backends[i];
		struct address *serves = bpf_map_lookup_elem(&members, former);
		if (serves && former->network == chosen->network && is_same(serves, service)) {
			*chosen = *former;
			return;
		}
		if (serves)
			continue;
		// A later task may get the same address.
		former->network = 0;
		if (!unused)
			unused = former;
	}
	if (unused)
		*unused = *chosen;
	else
		count_overflow();
}

static __always_inline void note_caller(__u64 netns, const struct backend *backend)
{
	struct caller caller = { netns, *backend };
	__u8 unused = 0;

	if (!bpf_map_lookup_elem(&callers, &caller))
		insert(&callers, &caller, &unused);
}

// Returns the index of the backend with the fewest connections, of those that follow `first`.
static __always_inline __u32 least_loaded(struct service service, __u32 first, __u32 count)
{
	__u32 best = first, lowest = ~0u;

	for (int i = 0; i < COMPARED_BACKENDS; i++) {
		service.index = (first + i) % count;
		struct address *address = bpf_map_lookup_elem(&backends, &service);
		if (!address)
			continue;
		struct backend backend = { service.network, *address };
		__u32 *connections = bpf_map_lookup_elem(&load, &backend);
		__u32 number = connections ? *connections : 0;
		if (number < lowest) {
			lowest = number;
			best = service.index;
		}
	}
	return best;
}

static __always_inline void decrement_load(const struct backend *backend)
{
	__u32 *connections = bpf_map_lookup_elem(&load, backend);

	if (connections && *connections)
		__sync_fetch_and_add(connections, -1);
}

static __always_inline void uncount_connection(__u64 socket)
{
	struct backend *counted = bpf_map_lookup_elem(&open, &socket);

	if (!counted)
		return;
	struct backend backend = *counted;
	decrement_load(&backend);
	bpf_map_delete_elem(&open, &socket);
}

// Counts the socket's connection for this backend, and no longer for any other.
static __always_inline void count_connection(__u64 socket, const struct backend *backend)
{
	__u32 one = 1;

	uncount_connection(socket);
	if (bpf_map_update_elem(&load, backend, &one, BPF_NOEXIST)) {
		__u32 *connections = bpf_map_lookup_elem(&load, backend);
		if (connections)
			__sync_fetch_and_add(connections, 1);
	}
	if (bpf_map_update_elem(&open, &socket, backend, BPF_ANY))
		decrement_load(backend);
}

// Returns false if there is no room. The socket's packets are routed then.
static __always_inline bool note_connection(__u64 socket, const struct address *backend, const struct address *service)
{
	struct connection connection = { *backend, *service }, *former = bpf_map_lookup_elem(&connected, &socket);

	// Datagrams of the former backend may still wait in the socket.
	if (former) {
		struct peer peer = { socket, former->backend };
		bpf_map_update_elem(&peers, &peer, &former->service, BPF_ANY);
	}
	if (!bpf_map_update_elem(&connected, &socket, &connection, BPF_ANY))
		return true;
	count_overflow();
	return false;
}

static __always_inline void forget(void *map, const void *key)
{
	if (bpf_map_lookup_elem(map, key))
		bpf_map_delete_elem(map, key);
}

// Replaces a service's address by that of a backend. Only connections are counted, not datagrams.
static __always_inline bool choose(struct bpf_sock_addr *ctx, __u32 network, struct address *address, bool connects)
{
	struct service service = { network, *address, 0 };
	__u32 *value = bpf_map_lookup_elem(&services, &service);
	if (!value)
		return false;
	__u32 count = *value & ~(STICKY | LEAST_CONNECTIONS);
	bool sticky = *value & STICKY, counted = connects && *value & LEAST_CONNECTIONS;
	if (!count)
		return false;

	__u64 socket = bpf_get_socket_cookie(ctx);
	__u64 number = sticky ? bpf_get_netns_cookie(ctx) : socket;
	service.index = (__u32)(number * HASH_MULTIPLIER >> 16) % count;
	if (counted)
		service.index = least_loaded(service, service.index, count);
	struct address *found = bpf_map_lookup_elem(&backends, &service);
	if (!found)
		return false;

	struct backend backend = { service.network, *found };
	if (!connects) {
		keep_session(socket, address, &backend);
		struct peer peer = { socket, backend.address };
		bpf_map_update_elem(&peers, &peer, address, BPF_ANY);
	} else if (!note_connection(socket, &backend.address, address)) {
		return false;
	} else if (ctx->protocol != IPPROTO_UDP) {
		note_caller(bpf_get_netns_cookie(ctx), &backend);
	}
	if (counted)
		count_connection(socket, &backend);
	*address = backend.address;
	return true;
}

static __always_inline bool forward(struct bpf_sock_addr *ctx, struct address *address, bool connects)
{
	struct subnet subnet = { 64 + 128, bpf_get_netns_cookie(ctx), *address };
	__u32 *network = bpf_map_lookup_elem(&subnets, &subnet);
	bool replaced = network && choose(ctx, *network, address, connects);

	// The socket now asks a backend itself, so the answers must come from that backend's address.
	if (network && !replaced) {
		struct peer peer = { bpf_get_socket_cookie(ctx), *address };
		forget(&peers, &peer);
		if (connects)
			forget(&connected, &peer.socket);
	}
	if (connects && ctx->protocol == IPPROTO_UDP) {
		__u64 socket = bpf_get_socket_cookie(ctx);
		// When the daemon connects a socket again, it still belongs to the container.
		struct flow *former = bpf_map_lookup_elem(&flows, &socket);
		__u64 cgroup = former ? former->cgroup : bpf_get_current_cgroup_id();
		forget(&flows, &socket);
		if (network) {
			struct flow flow = { cgroup, *network, subnet.address, *address };
			insert(&flows, &socket, &flow);
		}
	}
	return replaced;
}

// Replaces a backend's address by that of the service that the socket uses it for.
static __always_inline bool back(struct bpf_sock_addr *ctx, struct address *address)
{
	struct peer peer = { bpf_get_socket_cookie(ctx), *address };
	struct connection *connection = bpf_map_lookup_elem(&connected, &peer.socket);
	struct address *service;

	if (connection && is_same(&connection->backend, address))
		service = &connection->service;
	else
		service = bpf_map_lookup_elem(&peers, &peer);
	if (!service)
		return false;
	*address = *service;
	return true;
}

// Runs `replace` on the address in the hook's context. The result 1 lets the system call go on.
#define ON_IPV4(ctx, replace, ...) ({                                                     \
	struct address address = { { 0, 0, bpf_htonl(0xffff), (ctx)->user_ip4 } };        \
	if (replace(ctx, &address, ##__VA_ARGS__))                                        \
		(ctx)->user_ip4 = address.words[3];                                       \
	1;                                                                                \
})
// An IPv6 socket that uses IPv4 has `::ffff:a.b.c.d`.
#define ON_IPV6(ctx, replace, ...) ({                                                     \
	struct address address = { { (ctx)->user_ip6[0], (ctx)->user_ip6[1],              \
				     (ctx)->user_ip6[2], (ctx)->user_ip6[3] } };          \
	if (replace(ctx, &address, ##__VA_ARGS__)) {                                      \
		(ctx)->user_ip6[0] = address.words[0];                                    \
		(ctx)->user_ip6[1] = address.words[1];                                    \
		(ctx)->user_ip6[2] = address.words[2];                                    \
		(ctx)->user_ip6[3] = address.words[3];                                    \
	}                                                                                 \
	1;                                                                                \
})

SEC("cgroup/connect4") int forward_connect4(struct bpf_sock_addr *ctx) { return ON_IPV4(ctx, forward, true); }
SEC("cgroup/connect6") int forward_connect6(struct bpf_sock_addr *ctx) { return ON_IPV6(ctx, forward, true); }
SEC("cgroup/sendmsg4") int forward_sendmsg4(struct bpf_sock_addr *ctx) { return ON_IPV4(ctx, forward, false); }
SEC("cgroup/sendmsg6") int forward_sendmsg6(struct bpf_sock_addr *ctx) { return ON_IPV6(ctx, forward, false); }
SEC("cgroup/recvmsg4") int back_recvmsg4(struct bpf_sock_addr *ctx) { return ON_IPV4(ctx, back); }
SEC("cgroup/recvmsg6") int back_recvmsg6(struct bpf_sock_addr *ctx) { return ON_IPV6(ctx, back); }
SEC("cgroup/getpeername4") int back_getpeername4(struct bpf_sock_addr *ctx) { return ON_IPV4(ctx, back); }
SEC("cgroup/getpeername6") int back_getpeername6(struct bpf_sock_addr *ctx) { return ON_IPV6(ctx, back); }

SEC("cgroup/sock_release") int release(struct bpf_sock *ctx)
{
	__u64 socket = bpf_get_socket_cookie(ctx);

	uncount_connection(socket);
	forget(&connected, &socket);
	if (ctx->protocol == IPPROTO_UDP) {
		forget(&flows, &socket);
		bpf_map_delete_elem(&sessions, &socket);
	}
	return 1;
}

char _license[] SEC("license") = "Apache-2.0";
