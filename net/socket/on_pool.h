#pragma once

#include <boost/asio/executor_work_guard.hpp>
#include <boost/asio/this_coro.hpp>
#include <future>

#include "base/check.h"
#include "base/thread_pool.h"
#include "net/socket/socket.h"

namespace sluice::net {

/// Runs `work` on `pool`, and resumes on the caller's executor with its result or its exception. The pool's
/// thread also destroys `work`. Stop the pool after the executor's thread, and before its io_context is
/// destroyed.
template <class T>
asio::awaitable<T> on_pool(ThreadPool& pool, std::function<T()> work) {
  const auto executor = co_await asio::this_coro::executor;
  std::packaged_task<T()> task([&work] { return std::exchange(work, nullptr)(); });
  std::future<T> result = task.get_future();
  auto initiate = [&pool, &task, executor](auto handler) {
    auto resume = std::make_shared<decltype(handler)>(std::move(handler));
    // Without the guard, the io_context could run out of work while the pool is busy.
    CHECK(pool.post([&task, executor, resume, guard = asio::make_work_guard(executor)] {
      task();
      asio::post(executor, std::move(*resume));
    }));
  };
  co_await asio::async_initiate<decltype(asio::use_awaitable), void()>(initiate, asio::use_awaitable);
  co_return result.get();
}

}  // namespace sluice::net
