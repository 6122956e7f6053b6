#include "host/progress_bar.h"

#include <fmt/format.h>
#include <sys/ioctl.h>
#include <unistd.h>

#include "base/utf8.h"
#include "process/table.h"

namespace sluice::host {

constexpr const char* kEraseLine = "\r\x1b[K";

ProgressBar::ProgressBar(std::string label)
    : label_(std::move(label)), is_visible_(::isatty(STDERR_FILENO) == 1) {}

ProgressBar::~ProgressBar() {
  if (is_visible_) std::fputs(kEraseLine, stderr);
}

void ProgressBar::show(const Progress& progress) {
  constexpr std::size_t kWidth = 20;
  if (!is_visible_) return;
  MutexLock lock(mutex_);
  if (std::exchange(step_, progress.step) == progress.step && monotonic_now() < next_draw_) return;
  next_draw_ = deadline_in(std::chrono::milliseconds(100));
  std::string line = fmt::format("{:.24}: {} ", printable(label_), printable(progress.step));
  if (const std::uint64_t total = progress.total_bytes; total != 0) {
    const std::uint64_t done = std::min(progress.done_bytes, total);
    line += fmt::format("[{:<{}}] {:3} % of {}", std::string(done * kWidth / total, '#'), kWidth,
                        done * 100 / total, human_bytes(static_cast<double>(total)));
  } else {
    line +=
        fmt::format("({} s)", std::chrono::floor<std::chrono::seconds>(monotonic_now() - started_).count());
  }
  // A line that wraps cannot be erased.
  winsize terminal{};
  const bool has_width = ::ioctl(STDERR_FILENO, TIOCGWINSZ, &terminal) == 0 && terminal.ws_col != 0;
  std::fputs(fmt::format("{}{:.{}}", kEraseLine, line, has_width ? terminal.ws_col - 1 : 79).c_str(), stderr);
}

}  // namespace sluice::host
