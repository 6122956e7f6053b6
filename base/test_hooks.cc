#include "base/test_hooks.h"

#include <unistd.h>

#include <cmath>
#include <cstdlib>
#include <fstream>
#include <random>
#include <string>
#include <thread>

namespace sluice {
namespace {

const char* const hold_directory = std::getenv("SLUICE_TEST_HOLDS");
const char* const longest_delay_ms = std::getenv("SLUICE_TEST_DELAY_MS");

}  // namespace

void hold_point(std::string_view name) {
  if (hold_directory == nullptr) return;
  const std::string path = std::string(hold_directory) + "/" + std::string(name);
  if (::access(path.c_str(), F_OK) != 0) return;
  std::ofstream(path + ".reached").close();
  while (::access(path.c_str(), F_OK) == 0) std::this_thread::sleep_for(std::chrono::milliseconds(1));
}

void RandomDelay::maybe_sleep() {
  if (longest_delay_ms == nullptr || monotonic_now() < next_.load()) return;
  // Short and long delays find different races, so each order of magnitude is equally likely.
  std::random_device random;
  const double fraction = std::pow(10.0, std::uniform_real_distribution(-3.0, 0.0)(random));
  const auto delay = std::chrono::duration_cast<Duration>(
      std::chrono::duration<double, std::milli>(fraction * std::strtod(longest_delay_ms, nullptr)));
  next_ = deadline_in(10 * delay);
  std::this_thread::sleep_for(delay);
}

}  // namespace sluice
