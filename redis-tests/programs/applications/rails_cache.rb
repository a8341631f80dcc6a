# Uses the cache of Rails with keys on all shards.

require "logger"
require "active_support"
require "active_support/cache"

def expect(found, expected) = found == expected || raise("#{found.inspect} is not #{expected.inspect}")

# By default, the cache hides errors.
handler = ->(exception:, **) { raise exception }
cache = ActiveSupport::Cache::RedisCacheStore.new(url: ENV["REDIS_URL"], error_handler: handler)

values = (0...100).to_h { |number| ["key#{number}", number] }
cache.write_multi(values)
expect cache.read_multi(*values.keys), values
expect cache.fetch_multi("key1", "new", expires_in: 600) { "made" }, { "key1" => 1, "new" => "made" }
expect cache.increment("count", 2, expires_in: 600), 2
expect cache.delete_multi(values.keys.first(10)), 10
cache.delete_matched("key[1-4]*")
expect cache.read_multi(*values.keys).keys, values.keys.last(50)
cache.clear
expect cache.read_multi(*values.keys), {}
