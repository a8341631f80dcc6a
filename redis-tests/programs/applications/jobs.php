<?php
// The worker and the producer for Laravel's queue, with the defaults of config/queue.php.

require 'Illuminate/autoload.php';

use Illuminate\Events\Dispatcher;
use Illuminate\Foundation\Exceptions\Handler;
use Illuminate\Queue\Capsule\Manager;
use Illuminate\Queue\Worker;
use Illuminate\Queue\WorkerOptions;
use Illuminate\Redis\RedisManager;

function note($state, $number)
{
    file_put_contents("laravel.$state", "$number\n", FILE_APPEND);
}

class Job
{
    public function fire($job, $number)
    {
        note('begun', $number);
        while (file_exists('hold')) {
            usleep(50_000);
        }
        note('done', $number);
        $job->delete();
    }
}

class PrintingHandler extends Handler
{
    public function report(Throwable $error)
    {
        echo $error, "\n";
    }
}

$queue = new Manager();
$app = $queue->getContainer();
$app['redis'] = new RedisManager($app, 'phpredis', ['default' => ['url' => getenv('REDIS_URL')]]);
$queue->addConnection(['driver' => 'redis', 'queue' => 'default', 'retry_after' => 90]);
$errors = new PrintingHandler($app);

if ($argv[1] === 'work') {
    $worker = new Worker($queue->getQueueManager(), new Dispatcher($app), $errors, fn () => false);
    exit($worker->daemon('default', 'default', new WorkerOptions(timeout: 0, sleep: 0.1, maxTries: 3)));
}

for ($number = 0; $number < 10_000; $number++) {
    usleep(250_000);
    try {
        $queue->getConnection()->push(Job::class, $number);
        note('accepted', $number);
    } catch (RedisException $error) {
        $errors->report($error);
    }
}
