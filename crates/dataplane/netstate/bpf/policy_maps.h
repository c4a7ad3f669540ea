// The maps in which the daemon gives the policy filter its rules, and gets the flows.

// Keys must not have padding.
#define COMPACT __attribute__((packed, aligned(4)))
#define SECOND 1000000000ull

// The daemon has the same numbers.
enum direction { IN, OUT };
enum mode { OFF, AUDIT, ENFORCE };
enum fault { NONE, NO_RULE, SPOOFED, MALFORMED, NO_CONNECTION, TABLE_FULL };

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

// Added to a protocol: the peer has a grant for some port of it.
#define SOME_PORT 0x100
struct grant {
	__u32 prefix_len;
	__u64 rules, who;
	__be16 protocol, port;
} COMPACT;
MAP(grants, LPM_TRIE, BPF_F_NO_PREALLOC, 1 << 20, struct grant, __u8);

// All connections between an endpoint and a peer to one port. The daemon empties the map every second.
struct flow {
	__u64 endpoint, member;
	struct address peer;
	__be16 port;
	__u8 protocol, opener, fault, is_dropped, is_probe;
	__u8 padding;
};
struct totals {
	__u64 connections, bytes[2]; // by direction
	__u64 answered, refused;
};
MAP(seen, HASH, BPF_F_NO_PREALLOC, 1 << 14, struct flow, struct totals);
// Packets for which `seen` had no room.
MAP(unseen, ARRAY, 0, 1, __u32, __u64);
