// The policy filter's conntrack. A connection gets its direction from its first packet: for TCP,
// only from a SYN. The daemon adds those that are older than the filter, from the sockets.
//
//   `tracked`  evicts nothing. It has all open TCP connections, and while there is plenty of room,
//              handshakes and the other protocols. Each endpoint has a quota.
//   `brief`    forgets its oldest entries. It has closed TCP connections, for their last packets,
//              and the handshakes and datagrams beyond that room. So a SYN flood fills no quota.
//
// A TCP connection leaves `tracked` when it closes, without the daemon. The daemon removes expired
// entries, and corrects the counts (`connections.rs`, which has the same numbers).

// How long a handshake lives, and other protocols without packets.
#define IDLE (180 * SECOND)
// How long the packets of a closed TCP connection pass.
#define CLOSING (120 * SECOND)
#define NEVER (~0ull)
// How far a peer's RST may be ahead of what the endpoint has acknowledged.
#define WINDOW (1 << 24)

// The entries in `tracked`: of the host, and of one endpoint.
#define HOST_QUOTA (1 << 19)
#define ENDPOINT_QUOTA (1 << 17)
// The last quarter of the table is for endpoints with fewer entries than this.
#define RESERVED 128
// Handshakes and datagrams of endpoints with more entries than this get only the first quarter.
#define MODEST 4096

enum note_kind { NO_NOTE, FRAGMENTS, CONTACT, STRAY };

struct tuple {
	__u64 endpoint;
	struct address peer;
	// An endpoint can have TCP connections with the same ports at several addresses. This is the
	// XOR of its address's words. Other protocols have 0: the reply to a broadcast must match.
	__u32 own;
	__be16 own_port, peer_port;
	__u8 protocol;
	// These three are 0 except in the map `notes`.
	__u8 note, direction;
	__u8 padding;
	__be32 id;
};
struct verdict {
	__u64 member; // the peer's id; 0 for a stranger
	__be16 port;  // the server's
	__u8 opener;  // the direction of the first packet
	__u8 fault;
	__u8 is_probe;
	__u8 padding[3];
};
// Arrays are by the direction of the packet. Each flag has its own byte, for two CPUs may write at once.
struct connection {
	__u64 expires; // `NEVER` for an open TCP connection
	__u64 checked[2];
	struct verdict verdict;
	__u8 is_answered;
	__u8 is_uncounted; // the daemon has added it, and it has had no packet since
	__u8 has_finished[2], has_reset[2];
	__u8 padding[2];
	__u64 proved;
	__u64 name;
	__u64 acknowledged; // the last ACK number that the endpoint has sent; 0 for none
};
MAP(tracked, HASH, BPF_F_NO_PREALLOC, HOST_QUOTA, struct tuple, struct connection);
MAP(brief, LRU_HASH, 0, 1 << 15, struct tuple, struct connection);
// The number of entries in `tracked` by endpoint, and under 0 that of all.
MAP(usage, HASH, BPF_F_NO_PREALLOC, 1 << 15, __u64, __s64);

// Verdicts for packets that show no connection: of a first fragment, of any packet from or to a
// peer, and of a stray TCP segment.
struct note {
	__u64 expires;
	struct verdict verdict;
};
MAP(notes, LRU_HASH, 0, 1 << 14, struct tuple, struct note);

static __always_inline struct tuple tuple_of(const struct endpoint *endpoint, const struct packet *packet, enum direction direction)
{
	const __be32 *own = direction == IN ? packet->to.words : packet->from.words;

	return (struct tuple){
		.endpoint = endpoint->id,
		.peer = direction == IN ? packet->from : packet->to,
		.own = packet->protocol == IPPROTO_TCP ? own[0] ^ own[1] ^ own[2] ^ own[3] : 0,
		.own_port = direction == IN ? packet->to_port : packet->from_port,
		.peer_port = direction == IN ? packet->from_port : packet->to_port,
		.protocol = packet->protocol,
	};
}

// Turns a tuple into the key for all packets of a protocol from or to its peer.
static __always_inline void to_contact(struct tuple *tuple, __u8 protocol)
{
	tuple->own = tuple->own_port = tuple->peer_port = tuple->direction = tuple->id = 0;
	tuple->protocol = protocol;
	tuple->note = CONTACT;
}

// Turns a tuple into the key for a packet's fragments. IPv6's later ones may not show the protocol.
static __always_inline void to_fragments(struct tuple *tuple, const struct packet *packet, bool v6, enum direction direction)
{
	to_contact(tuple, v6 ? 0 : packet->protocol);
	tuple->note = FRAGMENTS;
	tuple->direction = direction;
	tuple->id = packet->id;
}

static __always_inline struct verdict *find_note(const struct tuple *key, __u64 now)
{
	struct note *note = bpf_map_lookup_elem(&notes, key);

	return note && now <= note->expires ? &note->verdict : NULL;
}

static __always_inline void add_note(const struct tuple *key, struct verdict verdict, __u64 expires)
{
	struct note note = { expires, verdict };

	bpf_map_update_elem(&notes, key, &note, BPF_ANY);
}

// Returns a connection unless it has expired. `is_tracked` is set also for one that has.
static __always_inline struct connection *find_connection(const struct tuple *tuple, __u64 now, bool *is_tracked)
{
	struct connection *connection = bpf_map_lookup_elem(&tracked, tuple);

	*is_tracked = connection;
	if (!connection)
		connection = bpf_map_lookup_elem(&brief, tuple);
	return connection && now <= connection->expires ? connection : NULL;
}

static __always_inline __s64 usage_of(__u64 endpoint)
{
	__s64 *entries = bpf_map_lookup_elem(&usage, &endpoint);

	return entries ? *entries : 0;
}

static __always_inline void add_usage(__u64 endpoint, __s64 change)
{
	__s64 *entries = bpf_map_lookup_elem(&usage, &endpoint);

	if (entries)
		__sync_fetch_and_add(entries, change);
}

// The kinds of connections that an endpoint may add to `tracked`.
enum room { FOR_NONE, FOR_OPEN_TCP, FOR_ALL };

static __always_inline enum room room_of(__u64 endpoint)
{
	__s64 all = usage_of(0), own = usage_of(endpoint);

	if (own < RESERVED)
		return all < HOST_QUOTA ? FOR_ALL : FOR_NONE;
	if (own < ENDPOINT_QUOTA / 4 && all < (own < MODEST ? HOST_QUOTA / 2 : HOST_QUOTA / 4))
		return FOR_ALL;
	return own < ENDPOINT_QUOTA && all < HOST_QUOTA / 4 * 3 ? FOR_OPEN_TCP : FOR_NONE;
}

static __always_inline bool add_tracked(const struct tuple *tuple, const struct connection *connection)
{
	if (bpf_map_update_elem(&tracked, tuple, connection, BPF_ANY))
		return false;
	add_usage(tuple->endpoint, 1);
	add_usage(0, 1);
	return true;
}

// Whether a packet in this direction is the first from the server.
static __always_inline bool awaits_answer(const struct connection *connection, enum direction direction)
{
	return !connection->is_answered && connection->verdict.opener != direction;
}

// Follows TCP's state. Returns false if the handshake is complete, and `tracked` has no room.
static __always_inline bool follow_tcp(const struct tuple *tuple, struct connection *connection, bool is_tracked, const struct packet *packet,
				       enum direction direction, __u64 now)
{
	__u8 flags = packet->kind;
	__u32 acknowledged = connection->acknowledged;

	if (direction == OUT && flags & TCP_ACK && packet->ack != acknowledged)
		connection->acknowledged = packet->ack;
	// The socket ignores an RST outside its window. One may have the number of the peer's FIN.
	if (direction == IN && flags & TCP_RST && acknowledged && packet->seq + 1 - acknowledged > WINDOW)
		return true;
	if (flags & TCP_FIN)
		connection->has_finished[direction] = true;
	// If a side goes on after its RST, that was forged.
	if (flags & TCP_RST)
		connection->has_reset[direction] = true;
	else if (connection->has_reset[direction])
		connection->has_reset[direction] = false;
	if (connection->has_reset[IN] | connection->has_reset[OUT] | (connection->has_finished[IN] & connection->has_finished[OUT])) {
		if (!is_tracked)
			return true;
		connection->expires = now + CLOSING;
		bpf_map_update_elem(&brief, tuple, connection, BPF_ANY);
		if (!bpf_map_delete_elem(&tracked, tuple)) {
			add_usage(tuple->endpoint, -1);
			add_usage(0, -1);
		}
		return true;
	}
	if (connection->expires == NEVER || !connection->is_answered || connection->verdict.opener != direction || !(flags & TCP_ACK))
		return true;
	connection->expires = NEVER;
	if (is_tracked)
		return true;
	bool is_added = room_of(tuple->endpoint) != FOR_NONE && add_tracked(tuple, connection);
	// The copy stays, for another CPU may just have missed the new entry.
	connection->expires = now + CLOSING;
	return is_added;
}
