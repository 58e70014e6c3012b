# Sidekiq: `check` tries its features, and `produce FIRST END` prints each job that the server has acknowledged.
require "sidekiq"
require "sidekiq/api"

Redis.silence_deprecations = true
Sidekiq.options[:poll_interval_average] = 0.2

class Record
  include Sidekiq::Worker

  def perform(number)
    File.write("done", "#{number}\n", mode: "a")
  end
end

class Fail
  include Sidekiq::Worker
  sidekiq_options retry: 1

  def perform
    raise "as planned"
  end
end

def wait_for(what)
  deadline = Time.now + 60
  until yield
    raise "waited 60 s for #{what}" if Time.now > deadline
    sleep 0.02
  end
end

def expect(expected, found)
  raise "expected #{expected.inspect}, but found #{found.inspect}" unless expected == found
end

def check
  5.times { |number| Record.perform_async(number) }
  Record.perform_bulk((5..9).map { |number| [number] })
  Record.perform_in(0.5, 10)
  Sidekiq::ScheduledSet.new.find_job(Record.perform_in(600, 99)).delete
  failing = Fail.perform_async

  wait_for("the first failure") { Sidekiq::RetrySet.new.size == 1 }
  Sidekiq::RetrySet.new.each(&:add_to_queue)
  wait_for("the dead job") { Sidekiq::DeadSet.new.size == 1 }
  expect([[failing, "as planned"]], Sidekiq::DeadSet.new.map { |job| [job.jid, job["error_message"]] })

  # A worker reports its counts with its heartbeat.
  wait_for("the statistics") { Sidekiq::Stats.new.processed == 13 }
  expect((0..10).to_a, File.readlines("done").map(&:to_i).sort)
  stats = Sidekiq::Stats.new
  expect([2, 0, 0, 1], [stats.failed, stats.enqueued, stats.scheduled_size, stats.processes_size])
  Sidekiq::ProcessSet.new.each(&:quiet!)
  wait_for("the worker to become quiet") { Sidekiq::ProcessSet.new.all?(&:stopping?) }
end

def produce
  $stdout.sync = true
  (Integer(ARGV[1])...Integer(ARGV[2])).each do |number|
    Record.perform_async(number)
    $stdout.write("#{number}\n")
  end
end

send(ARGV.fetch(0)) if $PROGRAM_NAME == __FILE__
