// Redirects the product's calls of a function, with the linker's --wrap. That covers only the
// calls from other object files. CMakeLists.txt finds the symbols; `nm` shows the symbol of a function.
#pragma once

/// Declares real_NAME, which is the product's function, and wrapped_NAME, which its callers get instead. A
/// method takes its object as the first parameter.
#define WRAP(result, name, parameters, symbol)         \
  result real_##name parameters asm("__real_" symbol); \
  result wrapped_##name parameters asm("__wrap_" symbol)
