# Rack::Attack on a plain Redis client, with which it compares the reply of INCRBY.

require 'rack'
require 'rack/attack'
require 'redis'
require 'webrick'

Rack::Attack.cache.store = Redis.new(host: ENV['REDIS_HOST'], port: ENV['REDIS_PORT'])
Rack::Attack.throttle('logins', limit: 100, period: 365 * 86_400) { |request| request.params['user'] }

app = Rack::Attack.new(->(_env) { [200, {}, ['ok']] })
Rack::Handler::WEBrick.run(app, Host: ENV['HTTP_HOST'], Port: ENV['HTTP_PORT'], AccessLog: [])
