# The job and the producer for Sidekiq, which reads REDIS_URL.
# See redis-tests/faults/scenarios/applications.rs.

require "sidekiq"

def note(state, number) = File.write("sidekiq.#{state}", "#{number}\n", mode: "a")

class Job
  include Sidekiq::Worker

  def perform(number)
    note("begun", number)
    sleep 0.05 while File.exist?("hold")
    note("done", number)
  end
end

unless Sidekiq.server?
  10_000.times do |number|
    sleep 0.1
    Job.perform_async(number)
    note("accepted", number)
  rescue StandardError => error
    warn error.full_message
  end
end
