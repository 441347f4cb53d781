require "sidekiq"

# Debian's Sidekiq is older than its Redis client.
Redis.silence_deprecations = true

class Record
  include Sidekiq::Worker

  def perform(number)
    File.write("executed", "#{number}\n", mode: "a")
  end
end

unless Sidekiq.server?
  $stdin.each_line do |line|
    Record.perform_async(line.to_i)
    File.write("acknowledged", line, mode: "a")
  rescue Redis::BaseError => error
    warn error.inspect
    sleep 0.1
    retry
  end
end
