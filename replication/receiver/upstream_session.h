// The replica's side of one connection. Performs the handshake, routes frames to the database feeds, and
// sends acknowledgements and resync requests. Loop thread only.
#pragma once

#include <map>
#include <memory>
#include <optional>
#include <string>
#include <unordered_map>
#include <unordered_set>

#include "base/function_ref.h"
#include "net/stream.h"
#include "replication/receiver/database_feed.h"
#include "replication/receiver/manifest_feed.h"
#include "replication/receiver/subscriber.h"
#include "replication/receiver/watermark_tracker.h"
#include "replication/tokens/connection_peer.h"
#include "replication/wire/connection.h"

namespace sluice::replication {

using Feeds = std::map<std::string, std::shared_ptr<DatabaseFeed>>;

class UpstreamSession : public Connection::Handler {
 public:
  /// Callbacks to the subscriber or puller.
  class Owner {
   public:
    virtual ~Owner() = default;
    virtual const Feeds& feeds() const = 0;
    virtual std::shared_ptr<DatabaseFeed> feed(const std::string& name) = 0;
    /// Lets the owner complete the first frame.
    virtual void session_greeting(Hello& /*hello*/) {}
    virtual ManifestFeed& manifest_feed() = 0;
    /// The upstream node has begun to stream, or has taken another epoch. The owner must store `lineage`
    /// durably, then call `done` on the loop's thread.
    virtual void session_lineage(storage::Lineage lineage, std::function<void(const Result<void>&)> done) = 0;
    /// Bytes have arrived.
    virtual void session_read() {}
    /// The handshake is done.
    virtual void session_welcomed(const Welcome& welcome) = 0;
    /// Connected and caught up with every database since connecting.
    virtual void session_synced() = 0;
    /// Returns nullptr if this node does not track epochs.
    virtual storage::EpochStore* epochs() = 0;
    /// The epoch's starting content is on disk. The owner must record that durably, then call adopted().
    virtual void session_ready_to_adopt(const StreamOrigin& origin) = 0;
    /// While pulling: the source node does not have the database.
    virtual void session_database_missing(const std::string& /*name*/) {}
    /// A part of a database has arrived.
    virtual void session_received_content() {}
    virtual void session_heartbeat(const Heartbeat& heartbeat) = 0;
    virtual void session_resync() = 0;
    /// Removes and returns the reason for a pending resync request; nullopt if there is none.
    virtual std::optional<std::string> wanted_resync(const std::string& name) = 0;
    /// The final callback. It must not destroy the session. Errc::position: the upstream node failed the
    /// history check. Errc::exists: another node has this node's id.
    virtual void session_ended(const Error& error) = 0;
  };

  /// `memory` counts the frames that wait in the feeds.
  UpstreamSession(EventLoop& loop, Clock& clock, const MemoryBudget& memory, Owner& owner,
                  const SubscriberOptions& options);
  ~UpstreamSession() override;

  void start(net::Transport transport);
  /// The status of `feed` changed.
  void status_changed(DatabaseFeed& feed);
  /// Sends a pending resync request, now if the database's stream is running, otherwise when it starts.
  void resync_if_wanted(const std::string& name);
  /// If the adoption was recorded (`noted`), informs the primary. Otherwise the next heartbeat retries.
  void adopted(const StreamOrigin& origin, bool noted);
  /// Reports whether the node has stored the counter that the primary sent. While it has not, the session
  /// acknowledges no further change, because an earlier copy of the disk would look the same (I7).
  void counter_stored(bool stored);
  /// Sends Goodbye and closes the connection without notifying the owner. Calls `closed` on the loop's thread
  /// within a fraction of a second, also if the session no longer exists. The loop must run until then.
  void close(const std::string& reason, std::function<void()> closed);
  /// Closes the connection, and calls Owner::session_ended().
  void end(const Error& error);
  /// Bytes on the wire since the last call.
  struct Traffic {
    std::uint64_t received = 0;
    std::uint64_t sent = 0;
  };
  Traffic take_traffic();

 private:
  struct Link {
    std::shared_ptr<DatabaseFeed> feed;
    std::uint32_t id = 0;  // 0 until the primary assigns one
    std::uint32_t attempt = 0;
    bool listening = false;  // DatabaseStart for `attempt` has arrived
    bool was_busy = false;   // busy at the handshake, so its position is sent later
    std::uint64_t generation = 0;
    std::optional<Txid> target;    // must be applied before this node counts as synced
    std::optional<Txid> starting;  // must be durable before this node adopts the epoch
    bool needs_snapshot = false;   // the local history may differ until a snapshot is installed
    bool is_discarding = false;    // `target` stands for the removal of the local copy
    Ack acknowledged;
    int failures = 0;  // consecutive
    Txid applied_at_failure;
    std::unique_ptr<Timer> retry;
  };

  void on_frame(Frame& frame) override;
  void on_read() override { owner_.session_read(); }
  void on_written() override {}
  void on_broken(const Error& error) override;
  void on_closed(const Error& error) override;
  void greet();
  void refuse_cycle();
  void handle_welcome(const Welcome& welcome);
  void handle_streaming(Frame& frame);
  void handle_start(const DatabaseStart& start);
  void handle_ready();
  void handle_unknown(const DatabaseUnknown& unknown);
  void handle_content(Frame& frame);
  void handle_manifest(const ManifestPart& part, ByteView payload);
  void handle_file_data(const FileData& data, const Frame& frame);
  bool withholds_acknowledgements() const { return is_counter_outdated_ || lacks_files_; }
  void acknowledge_manifests(std::uint64_t updates);
  Link& link(const std::string& name);
  void resume_if_due();
  void clear_target(Link& link);
  void report_if_synced();
  void handle_confirmation(const Confirmation& confirmation, std::uint64_t frame_end);
  void acknowledge(Link& link, const DatabaseFeed::Status& status);
  void handle_failure(Link& link, const DatabaseFeed::Failure& failure);
  void request_resync(const std::string& name, bool snapshot, const std::string& reason);
  void send_outgoing(Link& link);
  void check_synced(Link& link, const DatabaseFeed::Status& status);
  void check_held(Link& link, const DatabaseFeed::Status& status);
  void report_watermark();
  void release_starting(Link& link);
  void adopt_if_due();
  Result<void> take_epoch(const Welcome& welcome);
  void handle_lineage(const LineagePart& part, ByteView payload);
  void lineage_stored(Epoch current, const Result<void>& stored);
  bool has_begun() const { return ready_ || !by_id_.empty() || !retired_ids_.empty(); }
  void handle_heartbeat(const Heartbeat& heartbeat);
  bool may_be_diverged(const Link& link, const DatabaseFeed::Status& status) const {
    return link.needs_snapshot && status.installed == 0;
  }
  void sync_later(Link& link);
  void heartbeat();
  void report_manifest_progress();
  void send_heartbeat();
  void refuse(WireError code, const Error& error);
  void refuse_violation(const std::string& what);
  void finish();

  EventLoop& loop_;
  Clock& clock_;
  const MemoryBudget& memory_;
  Owner& owner_;
  const SubscriberOptions& options_;
  std::shared_ptr<Connection> connection_;
  std::shared_ptr<ConnectionPeer> peer_;         // while writes can be forwarded
  std::shared_ptr<ConnectionPeer> file_source_;  // after Welcome
  std::string trust_anchor_;                     // with TLS
  bool is_throttled_ = false;                    // the connection is paused until the feeds have caught up
  bool ended_ = false;
  bool welcomed_ = false;
  bool ready_ = false;
  bool synced_ = false;
  bool is_confirming_ = false;  // see Heartbeat::confirms
  /// The gate's sequence at offset 0 of the connection.
  const OutputGate::Sequence first_sequence_ = options_.gate != nullptr ? options_.gate->shown() : 0;
  std::uint64_t window_bytes_ = 0;
  Traffic taken_;
  Epoch newest_epoch_;
  StreamOrigin origin_;     // origin of the stream's content
  bool adoptable_ = false;  // the upstream node adopted the epoch before streaming began
  bool adopting_ = false;
  bool adopted_ = false;
  std::size_t pending_adoption_ = 0;  // links with `starting` set
  std::map<std::string, Link> links_;
  std::unordered_map<std::uint32_t, Link*> by_id_;
  std::unordered_set<std::uint32_t> retired_ids_;
  std::size_t unsynced_ = 0;  // links with `target` set
  std::unordered_set<DatabaseFeed*> sync_due_;
  WatermarkTracker watermarks_;
  Bytes lineage_parts_;                         // of the lineage that is arriving
  bool is_counter_outdated_ = false;            // see counter_stored()
  std::uint64_t unacknowledged_manifests_ = 0;  // applied updates that could not be acknowledged yet
  bool is_applying_manifest_ = false;
  std::uint64_t manifest_steps_ = 0;  // ManifestFeed::steps() at the last heartbeat
  bool is_fetching_files_ = false;    // until FilesPlaced is sent
  bool lacks_files_ = false;          // see ManifestFeed::lacks_files()
  Bytes manifest_parts_;              // of the update that is arriving
  /// Callbacks hold it weakly, because they can outlive the session.
  const std::shared_ptr<UpstreamSession*> self_ = std::make_shared<UpstreamSession*>(this);
  Timer sync_timer_;
  Timer heartbeat_timer_;
};

/// Calls `take` on the thread of `loop`, and closes and destroys the session that it returns, if any. Blocks
/// until the connection has closed. Call it from another thread.
void leave_upstream(EventLoop& loop, const std::string& reason,
                    FunctionRef<std::unique_ptr<UpstreamSession>()> take);

}  // namespace sluice::replication
