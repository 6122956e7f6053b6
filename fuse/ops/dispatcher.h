#pragma once

#include <memory>

#include "fuse/observer_switch.h"
#include "fuse/session/request.h"

namespace sluice::fuse {

/// Runs an operation on the FUSE worker or, if it may block, parks it on a pool. Thread-safe.
class Dispatcher {
 public:
  Dispatcher(ObserverSwitch& observers, ThreadPool& disk_pool) : observers_(observers), pool_(disk_pool) {}

  /// Calls body(observer, request, op). A parked call gets copies of the data that `op` points to.
  template <class Body>
  void observe(Request request, const Op& op, Body body);
  /// Parks `task` on `pool`, or on the disk pool by default.
  void post(std::function<void()> task, ThreadPool* pool = nullptr) EXCLUDES(parked_mutex_);
  /// Waits for all parked tasks. The caller must have stopped new requests.
  void drain() EXCLUDES(parked_mutex_);

 private:
  ObserverSwitch& observers_;
  ThreadPool& pool_;
  Mutex parked_mutex_{"Dispatcher.parked"};
  CondVar unparked_;
  unsigned parked_ GUARDED_BY(parked_mutex_) = 0;
};

template <class Body>
void Dispatcher::observe(Request request, const Op& op, Body body) {
  ObserverSwitch::Use observer(observers_);
  if (observer->can_run_inline(op)) {
    body(observer, request, op);
    return;
  }
  struct Parked {
    Parked(ObserverSwitch::Use u, Request r, const Op& o, Body b)
        : observer(std::move(u)),
          request(std::move(r)),
          body(std::move(b)),
          path(o.path),
          database(o.database),
          new_path(o.new_path),
          data(o.data.begin(), o.data.end()),
          op(o) {
      op.path = path;
      op.database = database;
      op.new_path = new_path;
      op.data = data;
      op.parked = true;
    }
    ObserverSwitch::Use observer;  // destroyed last, after the request is answered
    Request request;
    Body body;
    std::string path, database, new_path;
    Bytes data;
    Op op;
  };
  auto parked = std::make_shared<Parked>(std::move(observer), std::move(request), op, std::move(body));
  ThreadPool* const pool = parked->observer->pool_for(parked->op);
  post([parked] { parked->body(parked->observer, parked->request, parked->op); }, pool);
}

}  // namespace sluice::fuse
