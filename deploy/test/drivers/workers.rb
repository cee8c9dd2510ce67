# Runs the workers of Active Record. pgx/main.go describes what a client does.
require "active_record"
require "yaml"

PAUSE = 0.2

$stdout.sync = true
ActiveRecord::Base.establish_connection(YAML.load_file("settings").fetch("production"))
pool = ActiveRecord::Base.connection_pool

threads = ENV.fetch("STATEMENTS").lines.map do |statement|
  Thread.new do
    loop do
      begin
        puts pool.with_connection { |connection| connection.select_value(statement) }
      rescue StandardError => error
        puts error.inspect
      end
      sleep PAUSE
    end
  end
end
threads.each(&:join)
