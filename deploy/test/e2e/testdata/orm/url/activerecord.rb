# Runs a migration, and then creates and drops a test database as db:create and db:drop do.
require 'active_record'

class Order < ActiveRecord::Base; end

class AddPaid < ActiveRecord::Migration[6.1]
  def change
    add_column :orders, :paid, :boolean, default: true
    create_table(:payments) { |t| t.references :order, foreign_key: true }
  end
end

url = ENV.fetch('DATABASE_URL')
ActiveRecord::Base.establish_connection(url)
AddPaid.migrate(:up)
paid = Order.where(paid: true).count
ActiveRecord::Tasks::DatabaseTasks.create("#{url}_test")
created = ActiveRecord::Base.connection.current_database
ActiveRecord::Tasks::DatabaseTasks.drop("#{url}_test")
puts "#{paid} #{created}"
