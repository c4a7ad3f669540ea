// Rules about DNS names. Before the resolver gives a container the addresses of a name, it writes
// them into `resolved`, with the id of each pattern of the rules that the name matches. The map
// `grants` has the ports of these ids. The resolver also removes entries; programs only read them.
//
// Include this file after `is_granted`.
#pragma once

// `ResolvedAddresses` in Rust has the same numbers.
#define PATTERNS_PER_ADDRESS 8
#define MAX_RESOLVED (1 << 18)

struct resolved_key {
	__u64 endpoint;
	struct address address;
};
struct resolved_patterns {
	__u64 who[PATTERNS_PER_ADDRESS];
	__u64 expires[PATTERNS_PER_ADDRESS]; // 0 ends the list
};
MAP(resolved, HASH, BPF_F_NO_PREALLOC, MAX_RESOLVED, struct resolved_key, struct resolved_patterns);

// Returns the id of a pattern that allows an outgoing connection, or 0.
//
// For a connection that is open already, pass 0 as `now`: it may have been opened before the rule
// was written, and its record may have expired since.
static __always_inline __u64 granted_name(const struct endpoint *endpoint, const struct address *peer, __u8 protocol, __be16 port, __u64 now)
{
	struct resolved_key key = { endpoint->id, *peer };
	struct resolved_patterns *patterns = bpf_map_lookup_elem(&resolved, &key);

	if (!patterns)
		return 0;
#pragma unroll
	for (int i = 0; i < PATTERNS_PER_ADDRESS; i++) {
		__u64 who = patterns->who[i], expires = patterns->expires[i];
		if (!expires)
			break;
		if (now < expires && is_granted(endpoint->rules[OUT], who, protocol, port))
			return who;
	}
	return 0;
}
