# Rack::Attack on the Redis cache of Rails.

require 'logger'
require 'active_support'
require 'active_support/cache/redis_cache_store'
require 'rack'
require 'rack/attack'
require 'webrick'

url = "redis://#{ENV['REDIS_HOST']}:#{ENV['REDIS_PORT']}"
Rack::Attack.cache.store = ActiveSupport::Cache::RedisCacheStore.new(url: url)
Rack::Attack.throttle('logins', limit: 100, period: 365 * 86_400) { |request| request.params['user'] }

app = Rack::Attack.new(->(_env) { [200, {}, ['ok']] })
Rack::Handler::WEBrick.run(app, Host: ENV['HTTP_HOST'], Port: ENV['HTTP_PORT'], AccessLog: [])
