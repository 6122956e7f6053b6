// The names of objects in Azure Blob Storage ("Naming and Referencing Containers, Blobs, and Metadata" in its
// REST reference).
#pragma once

#include <string>
#include <string_view>

namespace sluice::net {

/// Escapes what Azure would change or refuse. `key` is UTF-8, and has none of these escapes of its own.
std::string blob_name(std::string key);
/// The reverse of blob_name().
std::string key_of_blob(std::string name);
/// True if `name` has a character with which Azure's requests "may fail". blob_name() leaves those alone,
/// because existing backups can have them.
bool has_unreliable_character(std::string_view name);

}  // namespace sluice::net
